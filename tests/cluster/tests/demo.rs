//! `mks demo`: it serves from the binary alone, and leaves nothing behind. `tutorial.rs` checks its text.

use mks_tests_cluster::{WAIT_MAX, mks_at, mks_binary, run};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::fs;
use std::io::{BufRead as _, BufReader, Read as _};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// The variables of a user who works with another cluster.
const FOREIGN: [&str; 6] = [
    "MKS_ADDR=::",
    "MKS_CERTS=absent",
    "MKS_TOKEN=foreign",
    "MKS_KEYSPACE=absent",
    "MKS_CONFIG=absent.toml",
    "MKS_STORAGE__ADAPTER=absent",
];

/// A demo whose binary is not in `PATH`, and whose paths need quotes.
pub(crate) struct Demo {
    process: Child,
    /// The home, the working directory and the place for temporary files.
    home: TempDir,
    _installed: TempDir,
}

impl Demo {
    pub(crate) fn spawn(flags: &[&str]) -> Self {
        let home = TempDir::with_prefix("ada's home").unwrap();
        let built = mks_binary().canonicalize().unwrap();
        let installed = TempDir::with_prefix_in("ada's tools", built.parent().unwrap()).unwrap();
        let binary = installed.path().join("mks");
        fs::hard_link(built, &binary).unwrap();
        let mut command = Command::new(binary);
        command.args(["demo", "--until-stdin-closes"]).args(flags).current_dir(&home).env_clear();
        command.envs(FOREIGN.map(|variable| variable.split_once('=').unwrap()));
        command.env("HOME", home.path()).env("TMPDIR", home.path());
        let process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        Self { process, home, _installed: installed }
    }

    /// Reads stdout to the end of the first line that contains `last`, and closes it.
    pub(crate) fn read_through(&mut self, last: &str) -> String {
        let mut stdout = BufReader::new(self.process.stdout.take().unwrap());
        let mut text = String::new();
        while !text.contains(last) {
            assert!(stdout.read_line(&mut text).unwrap() > 0, "{text}{}", self.stderr());
        }
        text
    }

    fn stderr(&mut self) -> String {
        let mut text = String::new();
        self.process.stderr.as_mut().unwrap().read_to_string(&mut text).unwrap();
        text
    }

    /// The running processes whose working directory is in the demo's home, and is not the home itself.
    fn nodes(&self) -> Vec<Pid> {
        let home = self.home.path().canonicalize().unwrap();
        let all = fs::read_dir("/proc").unwrap().flatten();
        let own = all.filter(|one| fs::read_link(one.path().join("cwd")).is_ok_and(|cwd| cwd.parent() == Some(&home)));
        own.filter_map(|one| Pid::from_raw(one.file_name().to_str()?.parse().ok()?)).collect()
    }

    fn starting() -> Self {
        let demo = Self::spawn(&[]);
        wait_until("three nodes run", || demo.nodes().len() == 3);
        demo
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process), signal).unwrap();
    }

    /// Waits for the exit, asserts that no process and no file remains, and returns stderr.
    fn assert_gone(mut self) -> String {
        // `wait` would close stdin.
        wait_until("the demo has ended", || self.process.try_wait().unwrap().is_some());
        let stderr = self.stderr();
        assert_eq!(self.process.wait().unwrap().code(), Some(0), "{stderr}");
        assert_eq!((self.nodes(), fs::read_dir(&self.home).unwrap().count()), (Vec::new(), 0));
        stderr
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        // This closes stdin first.
        drop(self.process.wait());
    }
}

fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !holds() {
        assert!(begun.elapsed() < WAIT_MAX, "timed out: {what}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn the_printed_commands_work_and_a_killed_node_returns_beside_a_second_demo() {
    let mut demo = Demo::spawn(&["--json"]);
    let welcome: Value = serde_json::from_str(&demo.read_through("\n")).unwrap();
    let pid = |index: usize| Pid::from_raw(welcome["pids"][index].as_i64().unwrap().try_into().unwrap()).unwrap();
    for (index, expected) in ["OK", "user:ada", "milk\neggs", "1 bread\n2 milk", "3"].into_iter().enumerate() {
        let command = welcome["commands"][index].as_str().unwrap();
        let output = run("env", &[&FOREIGN[..], &["sh", "-c", command]].concat(), b"");
        assert!(output.status == 0 && output.text().contains(expected), "{command}: {output:?}");
    }
    kill_process(pid(0), Signal::KILL).unwrap();

    let mut second = Demo::spawn(&["--json", "--empty"]);
    let empty: Value = serde_json::from_str(&second.read_through("\n")).unwrap();
    assert_eq!(mks_at(empty["addresses"][2].as_str().unwrap(), &["get", "user:ada"]).status, 3);
    drop(second.process.stdin.take());
    second.assert_gone();

    wait_until("node 1 has a new process", || demo.nodes().iter().filter(|node| **node != pid(0)).count() == 3);
    let first = welcome["addresses"][0].as_str().unwrap();
    wait_until("node 1 serves", || mks_at(first, &["get", "greeting", "--r", "3"]).text() == "hello");
    kill_process(pid(1), Signal::STOP).unwrap();
    demo.signal(Signal::INT);
    assert!(demo.assert_gone().contains("node 1 starts again, as process"));
}

#[test]
fn the_printed_commands_cut_two_regions_apart_and_show_the_merge() {
    let mut demo = Demo::spawn(&["--json", "--regions", "2"]);
    let welcome: Value = serde_json::from_str(&demo.read_through("\n")).unwrap();
    assert_eq!(welcome["regions"], serde_json::json!(["eu", "us", "witness"]));
    let printed = |index: usize| {
        let command = welcome["commands"][index].as_str().unwrap();
        let output = run("env", &[&FOREIGN[..], &["sh", "-c", command]].concat(), b"");
        assert_eq!(output.status, 0, "{command}: {output:?}");
        output.text().trim().to_owned()
    };
    (0..5).for_each(|index| drop(printed(index)));
    let [eu, us] = [0, 1].map(|index| welcome["addresses"][index].as_str().unwrap());
    for address in [eu, us] {
        assert_eq!(mks_at(address, &["put", "greeting", address]).status, 0);
        wait_until("the node reports the cut", || mks_at(address, &["--json", "doctor"]).text().contains("REGION_CUT"));
    }
    let create = ["keyspace", "create", "during-cut", "--if-not-exists"];
    wait_until("eu and the witness are a majority", || mks_at(eu, &create).status == 0);
    assert_eq!([5, 6].map(printed), [r#"{"item":"tea","paid":true}"#, r#"{"item":"tea","size":"XL"}"#]);

    printed(7);
    let merged = [r#"{"item":"tea","paid":true,"size":"XL"}"#, "121"];
    wait_until("the regions have merged their writes", || [8, 9].map(printed) == merged);
    wait_until("the last write has won", || mks_at(eu, &["get", "greeting"]).text() == us);
    demo.signal(Signal::INT);
    demo.assert_gone();
}

#[test]
fn signals_during_the_start_leave_nothing_behind() {
    for signal in [Signal::INT, Signal::TERM] {
        let demo = Demo::starting();
        demo.signal(signal);
        demo.signal(signal);
        demo.assert_gone();
    }
}

#[test]
fn the_nodes_of_a_killed_demo_end() {
    let demo = Demo::starting();
    demo.signal(Signal::KILL);
    wait_until("the nodes have ended", || demo.nodes().is_empty());
}
