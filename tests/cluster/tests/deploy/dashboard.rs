//! The dashboard in Chromium. The steps are in `python/dashboard.py`, and its screenshots stay in the build directory.

use super::{lacks, repository};
use mks_tests_cluster::{Cluster, mks_binary, python_venv, run_patiently, skipped};
use std::path::Path;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_dashboard_shows_a_cluster_and_the_command_that_repairs_it() {
    let kept = Path::new(env!("CARGO_TARGET_TMPDIR"));
    if lacks("the_dashboard", &["chromium", "chromedriver"]) {
        return;
    }
    let python = match python_venv(&kept.join("python-browser"), &["selenium"]) {
        Ok(python) => python,
        Err(reason) => return skipped("the_dashboard", &reason),
    };
    let mut cluster = Cluster::of(3);
    // The command on the page asks this test to start the node.
    let (asked, setting) = (
        cluster.path("start-3"),
        format!("--set=cluster.start_command=touch {}{{node}}", cluster.path("start-").display()),
    );
    for id in 1..=3 {
        assert!(cluster.node_mut(id).terminate().success());
        cluster.node_mut(id).set_arguments(&[&setting]);
        cluster.node_mut(id).start();
        cluster.wait_ready();
    }
    let paths =
        [repository("tests/cluster/python/dashboard.py"), mks_binary(), cluster.key_path(), kept.join("dashboard")];
    let mut arguments = paths.map(|path| path.display().to_string()).to_vec();
    arguments.extend([cluster.addresses(), cluster.node(1).url(""), cluster.node(3).pid().to_string()]);
    let browser =
        std::thread::spawn(move || run_patiently(python, &arguments.iter().map(String::as_str).collect::<Vec<_>>()));
    while !browser.is_finished() {
        if std::fs::remove_file(&asked).is_ok() {
            cluster.node_mut(3).kill();
            cluster.node_mut(3).start();
        }
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
    let output = browser.join().unwrap();
    println!("{}", output.text());
    assert_eq!(output.status, 0, "{}", output.stderr);
}
