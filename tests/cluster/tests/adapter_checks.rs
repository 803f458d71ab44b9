//! `mks plugin check` and `mks plugin bench` for storage adapters, with options and secrets as on a node.

use crate::plugin_lifecycle::{Built, built};
use crate::plugins::json;
use mks_tests_cluster::{mks, skipped};
use tempfile::TempDir;

/// The source of an adapter that appends a tag to each value. The tag is a checksum keyed with the secret `key`, and is
/// good enough only for tests. The option `flaw` makes the adapter break a law.
pub(crate) const TAGGING_ADAPTER: &str = r#"
use mks_guest_sdk::adapter::{Config, OptionDoc, Refusal};
use mks_guest_sdk::value_adapter::{Row, Secrets, Started, Unreadable, ValueAdapter};

#[derive(Debug)]
pub struct Plugin;

const LOSES: u8 = 1;
const OPEN: u8 = 2;

fn tag(settings: &[u8], name: &[u8], value: &[u8]) -> [u8; 8] {
    let add = |sum: u64, byte: &u8| (sum ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    settings.iter().chain(name).chain(value).fold(0xcbf2_9ce4_8422_2325, add).to_le_bytes()
}

impl ValueAdapter for Plugin {
    const NAME: &'static str = "sealed";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    const OPTIONS: &'static [OptionDoc] = &[OptionDoc { name: "flaw", help: "loses or open" }];
    const SEES_KEYS: bool = true;
    type Scratch = ();

    fn start(config: &Config, secrets: &Secrets) -> Result<Started, Refusal> {
        let flaw = config.choice("flaw", &[("loses", LOSES), ("open", OPEN)])?.unwrap_or(0);
        let key = secrets.get("key").ok_or_else(|| Refusal::Other("it needs the secret `key`".into()))?;
        Ok(Started { settings: [&[flaw][..], key].concat(), form: "sealed/1".into(), random_bytes: 0 })
    }

    fn pack(settings: &[u8], row: Row<'_>, (): &mut (), out: &mut Vec<u8>) {
        let kept = if settings[0] == LOSES { row.value.len().min(1_000) } else { row.value.len() };
        out.extend_from_slice(&row.value[..kept]);
        out.extend_from_slice(&tag(settings, row.name, &row.value[..kept]));
    }

    fn unpack(settings: &[u8], row: Row<'_>, (): &mut (), out: &mut Vec<u8>) -> Result<(), Unreadable> {
        let (value, found) = row.value.split_last_chunk::<8>().ok_or(Unreadable::Damaged)?;
        if settings[0] != OPEN && tag(settings, row.name, value) != *found {
            return Err(Unreadable::Damaged);
        }
        out.extend_from_slice(value);
        Ok(())
    }
}

mks_guest_sdk::export_value_adapter!(Plugin);
"#;

/// Returns the built components, a temporary directory with a key file, and the flag that passes that file as the
/// secret `key`.
fn with_key() -> Result<(&'static Built, TempDir, String), String> {
    let built = built()?;
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("storage.key").to_string_lossy().into_owned();
    let made = mks(&["keygen", &file]);
    assert_eq!(made.status, 0, "{made:?}");
    Ok((built, home, format!("--secret=key={file}")))
}

#[test]
fn checking_and_benchmarking_an_adapter_needs_its_secret() {
    let (built, _home, secret) = match with_key() {
        Ok(ready) => ready,
        Err(reason) => return skipped("checking_and_benchmarking_an_adapter_needs_its_secret", &reason),
    };
    let adapter = built.tagging.to_str().unwrap();
    for command in ["check", "bench"] {
        let refused = mks(&["plugin", command, adapter]);
        assert_eq!(refused.status, 1, "{refused:?}");
        for expected in ["--secret", "sealed refused: it needs the secret `key`"] {
            assert!(refused.stderr.contains(expected), "{refused:?}");
        }
    }
    let checked = mks(&["plugin", "check", adapter, &secret, "--cases", "200", "--json"]);
    let report = json(&checked);
    let laws = &report["laws"];
    assert_eq!((checked.status, &laws["kept"], &laws["cases"]), (0, &true.into(), &200.into()), "{report}");
    assert!(report["facts"].to_string().contains("`sealed sealed/1`"), "{report}");
    let measured = mks(&["plugin", "bench", adapter, &secret, "--seconds", "1", "--json"]);
    assert_eq!(measured.status, 0, "{measured:?}");
    let calls = json(&measured)["calls"].clone();
    let calls = calls.as_array().unwrap();
    assert!(calls.len() == 2 && calls.iter().all(|call| call["median_ns"].as_u64() > Some(0)), "{calls:?}");
}

#[test]
fn the_check_finds_an_adapter_that_loses_bytes_or_accepts_forged_values() {
    let (built, _home, secret) = match with_key() {
        Ok(ready) => ready,
        Err(reason) => return skipped("the_check_finds_an_adapter_that_loses_bytes_or_accepts_forged_values", &reason),
    };
    let adapter = built.tagging.to_str().unwrap();
    for (flaw, law) in [("loses", "value"), ("open", "seal")] {
        let option = format!("--option=flaw={flaw}");
        let check = |seed: &str, cases: &str| {
            mks(&["plugin", "check", adapter, &secret, &option, "--seed", seed, "--cases", cases, "--json"])
        };
        let broken = check("1", "200");
        assert_eq!(broken.status, 1, "{broken:?}");
        let report = json(&broken);
        assert_eq!(report["laws"]["law"], law, "{report}");
        let seed = report["laws"]["seed"].to_string();
        assert!(broken.stderr.contains(&format!("--seed {seed} --cases 1 --option flaw=")), "{broken:?}");
        let again = check(&seed, "1");
        assert_eq!(
            (again.status, &json(&again)["laws"]["law"]),
            (1, &law.into()),
            "the seed reproduces the failure: {again:?}"
        );
    }
}

#[test]
fn only_options_that_a_plugin_declares_are_accepted() {
    let built = match built() {
        Ok(built) => built,
        Err(reason) => return skipped("only_options_that_a_plugin_declares_are_accepted", &reason),
    };
    let check = |component: &std::path::Path, option: &str| {
        mks(&["plugin", "check", component.to_str().unwrap(), "--option", option, "--json"])
    };
    let planned = check(&built.adapter, "cache=32 MiB");
    assert_eq!(planned.status, 0, "{planned:?}");
    let report = json(&planned);
    let facts = report["facts"].to_string();
    assert!(report["laws"].is_null() && facts.contains("engine fjall") && facts.contains("33554432"), "{report}");
    for (component, option, status, expected) in [
        (&built.adapter, "cash=1", 1, "has no option `cash`"),
        (&built.adapter, "cache", 2, "NAME=VALUE"),
        (&built.biggest, "cache=1", 2, "for storage adapters and engines"),
    ] {
        let refused = check(component, option);
        assert_eq!(refused.status, status, "{refused:?}");
        assert!(refused.stderr.contains(expected), "{refused:?}");
    }
}
