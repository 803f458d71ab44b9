//! Runs the commands on the pages for new users, and checks that they print what the pages show.
//!
//! A page's `console` blocks contain commands, which begin with `$ `, and their output, in which `...` is a wildcard. A
//! command without output must succeed. The test emulates `./dev` with the nodes of the harness.

use crate::demo::Demo;
use mks_tests_cluster::{Cluster, Node, NodeSetup, mks_binary, mks_slow, run};
use std::path::Path;

/// The commands of a page of `docs/`, each with the output that the page shows.
pub(crate) fn examples(page: &str) -> Vec<(String, String)> {
    let page = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs").join(page)).unwrap();
    examples_in(&page)
}

/// The commands in a part of a page, each with its output.
pub(crate) fn examples_in(page: &str) -> Vec<(String, String)> {
    let mut examples: Vec<(String, String)> = Vec::new();
    let mut is_console = false;
    for line in page.lines() {
        if line.starts_with("```") {
            is_console = line == "```console";
        } else if !is_console {
            continue;
        } else if let Some(command) = line.strip_prefix("$ ") {
            examples.push((command.to_owned(), String::new()));
        } else {
            let (_, shown) = examples.last_mut().expect("a command comes before its output");
            *shown += line;
            *shown += "\n";
        }
    }
    examples
}

/// Whether `text` matches `pattern`, in which `...` is a wildcard.
pub(crate) fn fits(pattern: &str, text: &str) -> bool {
    let Some((first, others)) = pattern.split_once("...") else { return pattern == text };
    let Some(mut rest) = text.strip_prefix(first) else { return false };
    let (middle, last) = others.rsplit_once("...").unwrap_or(("", others));
    for part in middle.split("...") {
        let Some((_, after)) = rest.split_once(part) else { return false };
        rest = after;
    }
    rest.ends_with(last)
}

/// Expands each word that ends with `...` to the last printed word with that prefix, such as the context of a read.
pub(crate) fn completed(command: &str, printed: &str) -> String {
    let mut words = Vec::new();
    for word in command.split(' ') {
        let begin = word.strip_suffix("...");
        let full = begin.and_then(|begin| printed.split_whitespace().rfind(|other| other.starts_with(begin)));
        words.push(full.unwrap_or(word));
    }
    words.join(" ")
}

/// Pairs each address of a `./dev up` cluster with the corresponding address in this cluster.
fn addresses(cluster: &mut Cluster) -> Vec<(String, String)> {
    let mut addresses = Vec::new();
    for node in cluster.nodes() {
        let ports = [node.client_address(), node.peer_address(), node.http_address()];
        for (port, address) in (1..).zip(ports) {
            addresses.push((format!("127.0.0.1:74{}{port}", node.id()), address.to_string()));
        }
    }
    addresses
}

/// Runs a command in a shell, where `mks` and `$URL` lead to this cluster. Returns the exit code, and stdout and
/// stderr combined.
fn shell(cluster: &mut Cluster, command: &str) -> (i32, String) {
    let (binary, nodes) = (mks_binary(), cluster.addresses());
    let client = format!("mks() {{ MKS_ADDR={nodes} '{}' \"$@\"; }}", binary.display());
    let mut command = format!("URL=http://127.0.0.1:7413; {command}");
    let addresses = addresses(cluster);
    for (shown, real) in &addresses {
        command = command.replace(shown, real);
    }
    let directory = cluster.path("");
    let output = run("bash", &["-c", &format!("cd '{}'\n{client}\n{{ {command}\n}} 2>&1", directory.display())], b"");
    let mut printed = output.text();
    for (shown, real) in &addresses {
        printed = printed.replace(real, shown);
    }
    (output.status, printed)
}

/// Parses a node count.
fn number(word: &str) -> u64 {
    word.parse().expect("the page has a number here")
}

/// Emulates `./dev scale`: adds or removes nodes, and waits until the partitions have moved.
pub(crate) async fn scale(cluster: &mut Cluster, count: u64) {
    let present = cluster.nodes().map(Node::running).filter(|runs| *runs).count() as u64;
    let changed: Vec<u64> = (present.min(count) + 1..=present.max(count)).collect();
    let action = if count > present { "accept" } else { "leave" };
    if count > present {
        for id in &changed {
            cluster.add(*id, &NodeSetup::joiner(&[1])).start();
        }
        cluster.wait_ready();
        cluster
            .eventually("node 1 sees the new nodes", async |cluster| {
                let members = cluster.node(1).client().members().await;
                members.is_ok_and(|members| members.iter().filter(|member| member.alive).count() as u64 == count)
            })
            .await;
    }
    let (address, ids) = (cluster.addresses(), changed.iter().map(ToString::to_string).collect::<Vec<_>>());
    let mut arguments = vec!["--addr", &address, "node", action, "--wait"];
    arguments.extend(ids.iter().map(String::as_str));
    let output = mks_slow(&arguments);
    assert_eq!(output.status, 0, "{action} {changed:?}: {output:?}");
    for id in changed.into_iter().filter(|id| *id > count) {
        assert!(cluster.node_mut(id).wait_exit().success(), "node {id} has left");
    }
}

/// Runs a command, and returns its exit code and output. Emulated `./dev` commands print nothing.
async fn follow(cluster: &mut Cluster, command: &str) -> (i32, String) {
    match command.split(' ').collect::<Vec<_>>().as_slice() {
        ["./dev", "up"] => cluster.wait_ready(),
        ["./dev", "down"] => {
            for node in cluster.nodes().filter(|node| node.is_ready()) {
                assert!(node.terminate().success(), "node {} stops", node.id());
            }
        }
        ["./dev", "scale", count] => scale(cluster, number(count)).await,
        _ => return shell(cluster, command),
    }
    (0, String::new())
}

/// Asserts that a command printed what its page shows, or that it succeeded if the page shows no output.
pub(crate) fn assert_as_shown(command: &str, shown: &str, status: i32, printed: &str) {
    if shown.is_empty() {
        assert_eq!(status, 0, "{command}\n{printed}");
    } else {
        assert!(fits(shown.trim(), printed.trim()), "{command}\n{printed}\nThe page shows:\n{shown}");
    }
}

/// Runs and checks all commands of a page of `docs/`.
async fn run_page(cluster: &mut Cluster, page: &str) {
    run_examples(cluster, page, examples(page)).await;
}

async fn run_examples(cluster: &mut Cluster, page: &str, examples: Vec<(String, String)>) {
    assert!(!examples.is_empty(), "{page} has commands");
    let mut before = String::new();
    for (command, shown) in examples {
        let (status, printed) = follow(cluster, &completed(&command, &before)).await;
        assert_as_shown(&format!("{page}: $ {command}"), &shown, status, &printed);
        before += &printed;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_tutorial_works_as_written() {
    let mut examples = examples("tutorial.md");
    let in_clone = examples.split_off(examples.iter().position(|(command, _)| command == "./dev up").unwrap());
    run_on_demo(&examples);
    run_examples(&mut Cluster::with_default_partitions(3, ""), "tutorial.md", in_clone).await;
}

/// The pages whose commands need nothing but the demo, and end by themselves.
const PAGES_FOR_THE_DEMO: [&str; 18] = [
    "keyspaces.md",
    "lifetimes.md",
    "consistency.md",
    "conflicts.md",
    "data-types.md",
    "json.md",
    "validators.md",
    "conditional-writes.md",
    "queries.md",
    "filters.md",
    "import-export.md",
    "clients/command-line.md",
    "clients/http.md",
    "clients/retries.md",
    "clients/locks.md",
    "plugins/strong-types.md",
    "operations/dashboard.md",
    "errors.md",
];

#[test]
fn the_examples_work_on_one_demo_in_the_order_of_the_book() {
    let summary = include_str!("../../../docs/SUMMARY.md");
    let mut pages = PAGES_FOR_THE_DEMO;
    pages.sort_by_key(|page| summary.find(&format!("]({page})")).unwrap());
    let tutorial = examples("tutorial.md").into_iter().take_while(|(command, _)| command != "./dev up");
    let book: Vec<_> = tutorial.chain(pages.into_iter().flat_map(examples)).collect();
    run_on_demo(&book);
}

/// Runs examples of which the first is `mks demo`. The real addresses and process ids replace those that it shows.
fn run_on_demo(examples: &[(String, String)]) {
    fn words_of_nodes(welcome: &str) -> impl Iterator<Item = &str> {
        welcome.lines().filter(|line| line.starts_with("  node ")).flat_map(str::split_whitespace)
    }
    let ((command, shown), examples) = examples.split_first().unwrap();
    assert_eq!(command, "mks demo");
    let mut demo = Demo::spawn(&[]);
    let welcome = demo.read_through("Ctrl-C");
    let pairs: Vec<_> = words_of_nodes(shown).zip(words_of_nodes(&welcome)).filter(|(a, b)| a != b).collect();
    let real_word = |word: &str| {
        let replaced = pairs.iter().find_map(|(shown, real)| Some(format!("{real}{}", word.strip_prefix(shown)?)));
        replaced.unwrap_or_else(|| word.to_owned())
    };
    let real = |text: &str| text.split_inclusive([' ', ',', '=', '\'']).map(real_word).collect::<String>();
    assert_as_shown(command, &real(shown), 0, &welcome);
    // Some examples write files.
    let directory = tempfile::tempdir().unwrap();
    let binary = mks_binary().canonicalize().unwrap();
    // A node compiles a data type during its first operation. On a busy machine, that outlasts the default deadline.
    let patience = r#"[[ $1 != apply || $* == *--deadline* ]] || set -- "$@" --deadline 30s"#;
    let mut setup =
        format!("cd '{}'; mks() {{ {patience}; '{}' \"$@\"; }}", directory.path().display(), binary.display());
    let mut before = String::new();
    for (command, shown) in examples {
        let command = real(&completed(command, &before));
        if command.starts_with("export ") {
            setup = format!("{setup}\n{command}");
        }
        if command.starts_with("kill ") {
            assert!(pairs.iter().any(|(_, real)| command.ends_with(&format!(" {real}"))), "{command} names no node");
        }
        let output = run("bash", &["-c", &format!("{setup}\n{{ {command}\n}} 2>&1")], b"");
        // Shown if the test fails: a command in the background can fail without an exit code.
        println!("$ {command}\n{}", output.text());
        assert_as_shown(&command, shown, output.status, &output.text());
        before = format!("{before}\n{}", output.text());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_examples_for_clients_work_as_written() {
    let mut cluster = Cluster::of(3);
    crate::inspectors::wait_latest_level(&cluster).await;
    for page in ["consistency", "conflicts", "data-types", "conditional-writes", "keyspaces", "lifetimes"] {
        run_page(&mut cluster, &format!("{page}.md")).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_page_on_filters_works_as_written() {
    let mut cluster = Cluster::of(1);
    crate::inspectors::wait_latest_level(&cluster).await;
    run_page(&mut cluster, "filters.md").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_guide_to_strongly_consistent_types_works_as_written() {
    run_page(&mut Cluster::of(3), "plugins/strong-types.md").await;
}

#[test]
fn three_dots_in_expected_output_match_any_text() {
    for (pattern, text) in [("a", "a"), ("a...", "a"), ("...", "x\ny"), ("a...c...e", "abcde"), ("a...c", "abcbc")] {
        assert!(fits(pattern, text), "{pattern:?} fits {text:?}");
    }
    for (pattern, text) in [("a", "ab"), ("a...", "b"), ("a...c", "abcd"), ("a...x...e", "abcde")] {
        assert!(!fits(pattern, text), "{pattern:?} does not fit {text:?}");
    }
}
