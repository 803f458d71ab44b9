//! What a demo prints when it serves.

use super::nodes::{LocalCluster, RESTART_AFTER};
use super::regions;
use super::samples::Sample;
use crate::ui::terminal::shell_word;
use serde::Serialize;
use std::env;
use std::path::Path;

/// What to try on the sample data, and the arguments of `mks` for it. Each command can be repeated.
const TOUR: [(&str, &str); 5] = [
    ("Store a value", "put greeting hello -k default"),
    ("List the keys", "list -k default"),
    ("Read a conflict: two nodes took a write, and both values stay", "get ada -k carts"),
    ("Read a conflict that a plugin merges", "get ada -k baskets"),
    ("Draw a number that no other client gets", "counter add order --get -k ids"),
];
/// What to try in a demo with regions, in this order.
const REGIONAL_TOUR: [(&str, &[Step]); 6] = [
    ("Cut us off from the other regions", &[Step::OnCutFile("touch")]),
    (
        "Write in eu",
        &[Step::InEu(r#"apply 17 '{"paid": true}' -k orders"#), Step::InEu("counter add home 1 -k visits")],
    ),
    (
        "Write in us",
        &[Step::InUs(r#"apply 17 '{"size": "XL"}' -k orders"#), Step::InUs("counter add home 20 -k visits")],
    ),
    ("Each region has only its own change", &[Step::InEu("view 17 -k orders"), Step::InUs("view 17 -k orders")]),
    ("Heal the cut", &[Step::OnCutFile("rm")]),
    ("Within seconds, each has both", &[Step::InEu("view 17 -k orders"), Step::InUs("counter get home -k visits")]),
];
/// The variables with the credentials for another cluster. The demo would refuse them.
const CREDENTIALS: [&str; 3] = ["MKS_CERTS", "MKS_CA", "MKS_TOKEN"];
/// The directories that are in the `PATH` of every terminal.
const SYSTEM_DIRECTORIES: [&str; 2] = ["/usr/bin", "/usr/local/bin"];

/// A command of [`REGIONAL_TOUR`].
enum Step {
    /// The arguments of `mks`.
    InEu(&'static str),
    InUs(&'static str),
    /// A program that gets the file as its argument.
    OnCutFile(&'static str),
}

/// The output of `mks demo --json`. The lists of addresses and processes are in the order of the nodes.
#[derive(Debug, Serialize)]
pub(super) struct Welcome {
    addresses: Vec<String>,
    http: Vec<String>,
    dashboard: String,
    keyspaces: Vec<&'static str>,
    pids: Vec<u32>,
    dir: String,
    commands: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    regions: Option<[&'static str; 3]>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cut_file: Option<String>,
    /// The commands, under their descriptions.
    #[serde(skip)]
    tour: Vec<(&'static str, Vec<String>)>,
}

impl Welcome {
    pub(super) fn new(cluster: &LocalCluster, samples: &[Sample], regions: Option<u32>, program: &Path) -> Self {
        let addresses = cluster.addresses();
        let http: Vec<_> = cluster.nodes.iter().map(|node| format!("http://{}", node.http.address)).collect();
        let cut_file = cluster.cut_file().map(|file| file.display().to_string());
        let tour = if samples.is_empty() { Vec::new() } else { tour(program, &addresses, cut_file.as_deref()) };
        Self {
            addresses,
            dashboard: format!("{}/ui", http[0]),
            http,
            keyspaces: if samples.is_empty() { vec!["default"] } else { samples.iter().map(|one| one.name).collect() },
            pids: cluster.nodes.iter().map(|node| node.process.id()).collect(),
            dir: cluster.directory().display().to_string(),
            commands: tour.iter().flat_map(|(_, commands)| commands.clone()).collect(),
            regions: regions.map(regions::names),
            cut_file,
            tour,
        }
    }

    pub(super) fn text(&self, samples: &[Sample]) -> String {
        let mut lines = vec!["Three nodes serve on this machine:".to_owned()];
        for (index, address) in self.addresses.iter().enumerate() {
            let (http, process) = (&self.http[index], self.pids[index]);
            let region = self.regions.map(|names| format!("  region {}", names[index])).unwrap_or_default();
            lines.push(format!("  node {}  {address}  {http}  process {process}{region}", index + 1));
        }
        lines.push(format!("\nDashboard: {}", self.dashboard));
        if !samples.is_empty() {
            lines.push("\nKeyspaces:".to_owned());
            lines.extend(samples.iter().map(|sample| format!("  {:<10}{}", sample.name, sample.description)));
            lines.push("\nTry these in another terminal:".to_owned());
            lines.extend(self.tour.iter().map(|(what, commands)| format!("  # {what}\n  {}", commands.join("\n  "))));
        }
        let seconds = RESTART_AFTER.as_secs();
        match &self.cut_file {
            Some(file) => lines.push(format!("\nThe region us is cut off while the file {file} exists.")),
            None => lines.extend([
                format!("\nTo omit --addr: export MKS_ADDR={}", self.addresses.join(",")),
                format!("To watch a failover, kill a node's process. It starts again after {seconds} s."),
            ]),
        }
        lines.push(format!("Ctrl-C ends the nodes, and deletes their data and logs in {}", self.dir));
        lines.join("\n")
    }
}

/// The shell commands to try, under their descriptions.
fn tour(program: &Path, addresses: &[String], cut_file: Option<&str>) -> Vec<(&'static str, Vec<String>)> {
    let program = shell_command(program);
    let mks = |address: &str, arguments: &str| format!("{program} --addr {address} {arguments}");
    let Some(cut_file) = cut_file else {
        return TOUR.map(|(what, arguments)| (what, vec![mks(&addresses.join(","), arguments)])).into();
    };
    let command = |step: &Step| match step {
        Step::InEu(arguments) => mks(&addresses[0], arguments),
        Step::InUs(arguments) => mks(&addresses[1], arguments),
        Step::OnCutFile(program) => format!("{program} {}", shell_word(cut_file)),
    };
    REGIONAL_TOUR.map(|(what, steps)| (what, steps.iter().map(command).collect())).into()
}

/// How another terminal runs this binary, without the user's credentials.
fn shell_command(program: &Path) -> String {
    let path = env::var_os("PATH").unwrap_or_default();
    let found = env::split_paths(&path).find_map(|directory| directory.join("mks").canonicalize().ok());
    let is_installed = SYSTEM_DIRECTORIES.iter().any(|directory| program == Path::new(directory).join("mks"));
    let mks = match is_installed && found.as_deref() == Some(program) {
        true => "mks".to_owned(),
        false => shell_word(&program.to_string_lossy()),
    };
    let set: Vec<_> = CREDENTIALS.into_iter().filter(|name| env::var_os(name).is_some()).collect();
    if set.is_empty() { mks } else { format!("env -u {} {mks}", set.join(" -u ")) }
}
