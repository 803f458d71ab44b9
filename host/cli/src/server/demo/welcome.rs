//! What a demo prints when it serves.

use super::nodes::{LocalCluster, RESTART_AFTER};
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
/// The variables with the credentials for another cluster. The demo would refuse them.
const CREDENTIALS: [&str; 3] = ["MKS_CERTS", "MKS_CA", "MKS_TOKEN"];
/// The directories that are in the `PATH` of every terminal.
const SYSTEM_DIRECTORIES: [&str; 2] = ["/usr/bin", "/usr/local/bin"];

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
}

impl Welcome {
    pub(super) fn new(cluster: &LocalCluster, samples: &[Sample], program: &Path) -> Self {
        let addresses = cluster.addresses();
        let http: Vec<_> = cluster.nodes.iter().map(|node| format!("http://{}", node.http.address)).collect();
        let mks = format!("{} --addr {}", shell_command(program), addresses.join(","));
        let tour = if samples.is_empty() { &[][..] } else { &TOUR };
        Self {
            addresses,
            dashboard: format!("{}/ui", http[0]),
            http,
            keyspaces: if samples.is_empty() { vec!["default"] } else { samples.iter().map(|one| one.name).collect() },
            pids: cluster.nodes.iter().map(|node| node.process.id()).collect(),
            dir: cluster.directory().display().to_string(),
            commands: tour.iter().map(|(_, arguments)| format!("{mks} {arguments}")).collect(),
        }
    }

    pub(super) fn text(&self, samples: &[Sample]) -> String {
        let mut lines = vec!["Three nodes serve on this machine:".to_owned()];
        for (index, address) in self.addresses.iter().enumerate() {
            lines.push(format!("  node {}  {address}  {}  process {}", index + 1, self.http[index], self.pids[index]));
        }
        lines.push(format!("\nDashboard: {}", self.dashboard));
        if !samples.is_empty() {
            lines.push("\nKeyspaces:".to_owned());
            lines.extend(samples.iter().map(|sample| format!("  {:<10}{}", sample.name, sample.description)));
            lines.push("\nTry these in another terminal:".to_owned());
            lines
                .extend(TOUR.iter().zip(&self.commands).map(|((what, _), command)| format!("  # {what}\n  {command}")));
        }
        lines.extend([
            format!("\nTo omit --addr: export MKS_ADDR={}", self.addresses.join(",")),
            format!("To watch a failover, kill a node's process. It starts again after {} s.", RESTART_AFTER.as_secs()),
            format!("Ctrl-C ends the nodes, and deletes their data and logs in {}", self.dir),
        ]);
        lines.join("\n")
    }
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
