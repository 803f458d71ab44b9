//! Checks that a new plugin lets replicas converge, and remembers the result.
//!
//! ```text
//! <directory>/laws/<BLAKE3 of the component>.json    a `LawReport`
//! ```

use super::hex;
use mks_logic::port::ResolverHash;
use mks_sandbox::check::{Broken, Coverage, Options, Passed, Rigor};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The number of random histories with which a node tests an uploaded plugin.
const CASES_AT_UPLOAD: u32 = 1_000;
/// The number of random histories with which a member tests a downloaded plugin.
const CASES_AT_FETCH: u32 = 200;
/// A check with fewer histories gets a warning. One history in six shows the typical mistake of a JSON merge.
const CASES_MIN: u32 = 20;
/// The histories run in batches of this size. The histories of a batch share their reused plugin instance.
const CASES_AT_ONCE: u32 = 10;
/// The time limit of a check, because a client waits for the result. A slow plugin gets fewer histories.
const CHECK_TIME: Duration = Duration::from_secs(15);
/// A member stops after this time if it has no reason for a warning, as another node has already checked the plugin.
const CHECK_TIME_AT_FETCH: Duration = Duration::from_secs(3);

/// How a plugin has reached this node. That decides which failures of the check reject it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Arrival {
    /// A client uploads a new plugin. It must pass the full check.
    New,
    /// A client uploads a plugin from a backup, or one that the cluster has already. It must pass the basic check.
    Restored,
    /// Another member has accepted the plugin, perhaps from a backup. It must pass the basic check.
    Announced,
    /// Keyspaces may already use the plugin, so a node that joins accepts it in any case.
    Armed,
}

/// The result of this node's check of a plugin that it has accepted.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LawReport {
    /// Whether the laws were tested on at least one conflict, and none was broken.
    pub kept: bool,
    /// The number of histories that passed.
    pub cases: u32,
    pub writes: u64,
    /// The number of operations that the data type refused.
    pub refused: u64,
    /// The number of samples in the component.
    pub samples: u64,
    /// Why the check is weak or no evidence, and what to do.
    pub warning: Option<String>,
}

type Checked = Result<Coverage, Box<Broken>>;

/// Decides whether to accept a plugin. `check` runs histories with the samples that it is given.
pub(super) fn judge(
    arrival: Arrival,
    seed: u64,
    samples: &[Vec<u8>],
    check: impl Fn(&[Vec<u8>], Rigor, &Options) -> Checked,
) -> Result<LawReport, Box<Broken>> {
    let report = LawReport { samples: samples.len() as u64, ..LawReport::default() };
    let broken = match run(arrival, seed, |options| check(samples, Rigor::Full, options)) {
        Ok(coverage) => {
            let Passed { cases, writes, refused } = coverage.passed;
            let kept = coverage.gap().is_none();
            return Ok(LawReport { kept, cases, writes, refused, warning: warning(&coverage), ..report });
        }
        Err(broken) => broken,
    };
    match arrival {
        Arrival::New => return Err(broken),
        Arrival::Restored | Arrival::Announced => {
            run(arrival, seed, |options| check(&[], Rigor::Basic, options))?;
        }
        Arrival::Armed => {}
    }
    let Broken { law, seed, cases, .. } = *broken;
    let warning = format!(
        "the plugin breaks the law of {law}, so replicas may differ. It runs, because it was accepted earlier. Install a \
         corrected version; to reproduce: mks plugin check FILE --seed {seed} --cases {cases}"
    );
    Ok(LawReport { warning: Some(warning), ..report })
}

/// Runs histories until there are enough, or until the time limit.
fn run(arrival: Arrival, seed: u64, check: impl Fn(&Options) -> Checked) -> Checked {
    let (wanted, enough) = match arrival {
        Arrival::New | Arrival::Restored => (CASES_AT_UPLOAD, CHECK_TIME),
        Arrival::Announced | Arrival::Armed => (CASES_AT_FETCH, CHECK_TIME_AT_FETCH),
    };
    let begin = Instant::now();
    // The deadline also limits shrinking. A long counterexample is better than many minutes of waiting.
    let mut options = Options { seed, cases: CASES_AT_ONCE, until: Some(begin + CHECK_TIME) };
    let mut all = Coverage::default();
    while all.passed.cases < wanted && !options.is_late() && (begin.elapsed() < enough || warning(&all).is_some()) {
        options.seed = seed.wrapping_add(all.passed.cases.into());
        all += check(&options)?;
    }
    Ok(all)
}

fn warning(coverage: &Coverage) -> Option<String> {
    let cases = coverage.passed.cases;
    if cases >= CASES_MIN {
        return coverage.gap().map(|gap| gap.to_string());
    }
    let result = if coverage.gap().is_some() { "no law was checked" } else { "the check proves little" };
    Some(format!("there was time for only {cases} histories, so {result}. Run `mks plugin check FILE --cases 1000`"))
}

/// The reports of this node's plugins. A restart loads plugins without a check, so the reports are also kept on disk.
/// They decide nothing, so one that can't be stored or read is only missing.
#[derive(Debug)]
pub(super) struct LawReports {
    directory: PathBuf,
    reports: Mutex<BTreeMap<ResolverHash, LawReport>>,
}

impl LawReports {
    /// Reads the stored reports of `plugins`.
    pub(super) fn open(directory: &Path, plugins: impl IntoIterator<Item = ResolverHash>) -> Self {
        let this = Self { directory: directory.join("laws"), reports: Mutex::default() };
        let read = |hash| Some((hash, serde_json::from_slice(&fs::read(this.file(hash)).ok()?).ok()?));
        this.reports.lock().extend(plugins.into_iter().filter_map(read));
        this
    }

    pub(super) fn get(&self, hash: ResolverHash) -> Option<LawReport> {
        self.reports.lock().get(&hash).cloned()
    }

    /// Stores a report. Blocks the calling thread.
    pub(super) fn insert(&self, hash: ResolverHash, report: LawReport) {
        if let Err(error) = self.write(hash, &report) {
            tracing::warn!(plugin = hex(hash), %error, "can't store the result of a law check; a restart will lose it");
        }
        self.reports.lock().insert(hash, report);
    }

    pub(super) fn remove(&self, hash: ResolverHash) {
        self.reports.lock().remove(&hash);
        // Built-in plugins have no report.
        drop(fs::remove_file(self.file(hash)));
    }

    fn write(&self, hash: ResolverHash, report: &LawReport) -> std::io::Result<()> {
        fs::create_dir_all(&self.directory)?;
        let mut file = File::create(self.file(hash))?;
        file.write_all(&serde_json::to_vec(report)?)?;
        file.sync_all()
    }

    fn file(&self, hash: ResolverHash) -> PathBuf {
        self.directory.join(format!("{}.json", hex(hash)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_sandbox::check::Law;

    fn passed(cases: u32) -> Coverage {
        Passed { cases, ..Passed::default() }.into()
    }

    #[test]
    fn the_law_check_gets_a_deadline() {
        let begun = Instant::now();
        let check = |options: &Options| {
            let until = options.until.expect("the check has a deadline");
            assert!((begun + CHECK_TIME..=Instant::now() + CHECK_TIME).contains(&until));
            Ok(passed(options.cases))
        };
        assert_eq!(run(Arrival::New, 1, check), Ok(passed(CASES_AT_UPLOAD)));
    }

    #[test]
    fn few_histories_get_a_warning() {
        assert!(warning(&passed(0)).unwrap().contains("no law was checked"));
        assert!(warning(&passed(CASES_MIN - 1)).unwrap().contains("proves little"));
        assert_eq!(warning(&passed(CASES_MIN)), None);
    }

    #[test]
    fn only_a_new_plugin_must_pass_the_full_check() {
        let broken =
            Broken { law: Law::Order, seed: 1, cases: 1, reason: String::new(), history: String::new(), dropped: 0 };
        for (passes_basic, expected) in [(true, [false, true, true, true]), (false, [false, false, false, true])] {
            let check = |samples: &[Vec<u8>], rigor, options: &Options| match (samples, rigor) {
                ([], Rigor::Basic) if passes_basic => Ok(passed(options.cases)),
                _ => Err(Box::new(broken.clone())),
            };
            let arrivals = [Arrival::New, Arrival::Restored, Arrival::Announced, Arrival::Armed];
            let reports = arrivals.map(|arrival| judge(arrival, 1, &[vec![1]], check));
            assert_eq!(reports.each_ref().map(Result::is_ok), expected);
            for report in reports.into_iter().flatten() {
                assert!(!report.kept && report.warning.unwrap().contains("breaks the law of order"));
            }
        }
    }

    #[test]
    fn a_stored_report_has_a_stable_format_and_a_damaged_one_is_missing() {
        const FIXTURE: &str = r#"{"kept":true,"cases":1,"writes":4,"refused":2,"samples":3,"warning":"few"}"#;
        let report = LawReport { kept: true, cases: 1, writes: 4, refused: 2, samples: 3, warning: Some("few".into()) };
        let home = tempfile::tempdir().unwrap();
        let hash = ResolverHash([1; 32]);
        let open = || LawReports::open(home.path(), [hash]);
        let file = home.path().join(format!("laws/{}.json", "01".repeat(32)));
        open().insert(hash, report.clone());
        assert_eq!(fs::read_to_string(&file).unwrap(), FIXTURE);
        assert_eq!(open().get(hash), Some(report));
        fs::write(&file, &FIXTURE[..9]).unwrap();
        assert_eq!(open().get(hash), None);
        open().remove(hash);
        assert!(!file.exists());
    }
}
