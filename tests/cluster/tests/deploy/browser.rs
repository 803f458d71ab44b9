//! The dashboard, and pages of other sites, in Chromium. The steps are in `python/`. Screenshots of the dashboard
//! stay in the build directory.

use super::{beside, lacks, repository};
use crate::security;
use mks_client::Retry;
use mks_client::v1::backup_client::BackupClient;
use mks_client::v1::{BeginRestoreRequest, KeyspaceDefinition};
use mks_tests_cluster::{Cluster, NodeSetup, mks_at, mks_binary, python_venv, run_slow, skipped};
use std::path::{Path, PathBuf};

/// A Python interpreter with Selenium. Returns `None` if the test is skipped.
fn python_for(test: &str) -> Option<PathBuf> {
    if lacks(test, &["chromium", "chromedriver"]) {
        return None;
    }
    let python = python_venv(&Path::new(env!("CARGO_TARGET_TMPDIR")).join("python-browser"), &["selenium"]);
    python.inspect_err(|reason| skipped(test, reason)).ok()
}

#[test]
fn a_page_of_an_allowed_origin_writes_reads_no_stale_siblings_and_its_watch_waits_for_capacity() {
    let Some(python) = python_for("a_page_of_an_allowed_origin") else { return };
    let mut cluster = Cluster::configured(1, "[limits]\nwatched_partitions_max = 1");
    let site = beside(&cluster, 8080).to_string();
    let node = cluster.node_mut(1);
    assert!(node.terminate().success());
    node.set_arguments(&[&format!("--set=listen.http_origins=http://{site}")]);
    node.start();
    node.wait_ready();
    let create = ["keyspace", "create", "carts", "--resolver", "keep-siblings"];
    assert_eq!(mks_at(&node.client_address().to_string(), &create).status, 0);
    let script = repository("tests/cluster/python/other_site.py");
    let output = run_slow(python, &[script.to_str().unwrap(), &site, &node.url("/v1/keyspaces/default")]);
    assert_eq!(output.status, 0, "{}", output.stderr);
}

#[test]
fn a_foreign_page_neither_reads_nor_writes_a_loopback_node() {
    let Some(python) = python_for("a_foreign_page") else { return };
    let cluster = Cluster::configured(1, "");
    let (script, site) = (repository("tests/cluster/python/foreign_page.py"), beside(&cluster, 8080).to_string());
    let output = run_slow(python, &[script.to_str().unwrap(), &site, &cluster.node(1).http_address().to_string()]);
    assert_eq!(output.status, 0, "{}", output.stderr);
}

#[test]
fn a_browser_with_a_client_certificate_needs_no_login() {
    let test = "a_browser_with_a_client_certificate";
    let Some(python) = python_for(test).filter(|_| !lacks(test, &["certutil", "openssl"])) else { return };
    let mut cluster = security::initialized(1);
    security::start(&mut cluster);
    let (script, certs) = (repository("tests/cluster/python/certificate_login.py"), cluster.path("secure/admin"));
    let url = format!("https://{}", cluster.node(1).http_address());
    let output = run_slow(python, &[script.to_str().unwrap(), &url, certs.to_str().unwrap(), "admin"]);
    assert_eq!(output.status, 0, "{}", output.stderr);
}

/// Closes the keyspace `orders`, as an interrupted `mks restore` leaves it.
async fn begin_restore(cluster: &Cluster) {
    let keyspace = Some(KeyspaceDefinition { name: "orders".into(), ..Default::default() });
    let request = BeginRestoreRequest {
        keyspace,
        backup: "friday".into(),
        id: vec![1; 16].into(),
        total: 9,
        ..Default::default()
    };
    let send = |mut backup: BackupClient<_>| {
        let request = request.clone();
        async move { backup.begin_restore(request).await }
    };
    cluster.node(1).client().backup(Retry::Write, send).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_dashboard_shows_a_cluster_and_the_command_that_repairs_it() {
    let kept = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let Some(python) = python_for("the_dashboard") else { return };
    let mut cluster = Cluster::empty();
    // The start command on the page creates a file, which signals this test to start the node.
    let (asked, setting) = (
        cluster.path("start-3"),
        format!("--set=cluster.start_command=touch {}{{node}}", cluster.path("start-").display()),
    );
    // Backups to the target `broken` fail, because the script puts a file where their folder should be.
    let [good, broken] = ["backups", "<img src=x>"].map(|name| format!("{{url={:?},plain=true}}", cluster.path(name)));
    let targets = format!("--set=backup.targets={{nightly={good},broken={broken}}}");
    for (id, setup) in (1..).zip([NodeSetup::founder(3), NodeSetup::joiner(&[1]), NodeSetup::joiner(&[1])]) {
        let node = cluster.add(id, &setup);
        node.set_arguments(&[&setting, &targets, "--set=cluster.partition_bits=3", "--set=cluster.name=shop"]);
        node.start();
    }
    cluster.wait_ready();
    let paths =
        [repository("tests/cluster/python/dashboard.py"), mks_binary(), cluster.key_path(), kept.join("dashboard")];
    let mut arguments = paths.map(|path| path.display().to_string()).to_vec();
    arguments.extend([cluster.addresses(), cluster.node(1).url(""), cluster.node(1).pid().to_string()]);
    arguments.push(cluster.path("").display().to_string());
    let browser =
        std::thread::spawn(move || run_slow(python, &arguments.iter().map(String::as_str).collect::<Vec<_>>()));
    while !browser.is_finished() {
        for id in [2, 3] {
            if std::fs::remove_file(cluster.path(&format!("kill-{id}"))).is_ok() {
                cluster.node_mut(id).kill();
            }
        }
        if std::fs::remove_file(&asked).is_ok() {
            cluster.node_mut(3).start();
        }
        if std::fs::remove_file(cluster.path("begin-restore")).is_ok() {
            begin_restore(&cluster).await;
        }
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
    let output = browser.join().unwrap();
    println!("{}", output.text());
    assert_eq!(output.status, 0, "{}", output.stderr);
}
