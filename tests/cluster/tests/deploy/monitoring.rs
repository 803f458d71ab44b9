//! `mks doctor`, the alert rules and the Grafana dashboard.

use super::{Server, beside, lacks, repository};
use mks_tests_cluster::{Cluster, NodeSetup, curl, metric, mks_at, mks_json, run};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

fn read(file: &str) -> String {
    fs::read_to_string(repository("deploy/monitoring").join(file)).unwrap()
}

/// The rest of each line that begins with `prefix`.
fn after<'a>(text: &'a str, prefix: &str) -> BTreeSet<&'a str> {
    text.lines().filter_map(|line| line.trim_start().strip_prefix(prefix)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_doctor_names_a_killed_node_once_with_the_command_that_starts_it() {
    let mut cluster = Cluster::of(3);
    let address = cluster.node(1).client_address().to_string();
    let doctor = || mks_at(&address, &["doctor"]);
    cluster.eventually("the doctor reports no problems", async |_| doctor().status == 0).await;
    assert!(doctor().text().starts_with("OK: 3 of 3 nodes report that they serve, no problems\n"));
    cluster.node_mut(3).kill();
    let expected = "WARNING: all partitions have a quorum; 2 of 3 nodes report that they serve, 1 problem\n\
                    WARNING: n1, n2 report: n3 does not answer";
    cluster.eventually("both other nodes report node 3", async |_| doctor().text().starts_with(expected)).await;
    let output = doctor();
    assert!(output.text().contains("  run on the machine of n3: systemctl start mks\n"), "{output:?}");
    assert_eq!((output.status, &*output.stderr), (8, ""));
    assert_eq!(metric(&cluster.node(2).metrics(), "mks_members", &[r#"standing="up",alive="false""#]), 1.0);

    cluster.node_mut(2).kill();
    let expected = "CRITICAL: requests fail; 1 of 3 nodes report that they serve, 4 problems\n\
                    CRITICAL: n1 reports: requests fail: ";
    cluster.eventually("the outage is reported first", async |_| doctor().text().starts_with(expected)).await;
    assert_eq!(doctor().status, 9);
}

#[test]
fn each_alert_has_a_test_that_fires_and_one_that_does_not() {
    let (rules, tests) = (read("alerts.yml"), read("alerts.test.yml"));
    let names = after(&tests, "- name: ");
    for alert in after(&rules, "- alert: ") {
        assert!(["fires", "is silent"].iter().all(|case| names.contains(&*format!("{alert} {case}"))), "{alert}");
    }
    if !lacks("alert_rules", &["promtool"]) {
        let tests = repository("deploy/monitoring/alerts.test.yml");
        let output = run("promtool", &["test", "rules", tests.to_str().unwrap()], b"");
        assert_eq!(output.status, 0, "{}{}", output.text(), output.stderr);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_panel_and_each_metric_of_an_alert_has_data_from_a_live_cluster() {
    if lacks("each_panel_has_data", &["prometheus"]) {
        return;
    }
    let mut cluster = Cluster::empty();
    let target = format!("[backup.targets.nightly]\nurl = {:?}\nplain = true", cluster.path("backups"));
    let first = NodeSetup::founder(3).with_adapter(r#"["compress", "bitcask"]"#);
    for (id, setup) in (1..).zip([first, NodeSetup::joiner(&[1]), NodeSetup::joiner(&[1])]) {
        let node = cluster.add(id, &setup.with(&target));
        // Few partitions make the backup quick.
        node.set_arguments(&["--set=cluster.partition_bits=3"]);
        node.start();
    }
    cluster.wait_ready();
    let schedule = || mks_at(&cluster.addresses(), &["backup", "schedule", "nightly", "--every", "1d"]);
    cluster.eventually("backups are scheduled", async |_| schedule().status == 0).await;
    // Only a cluster with regions has their metrics.
    let add_region = || mks_at(&cluster.addresses(), &["region", "add", "eu", "--wait"]);
    cluster.eventually("the cluster has a region", async |_| add_region().status == 0).await;
    let (address, targets) = (beside(&cluster, 9090), [1, 2, 3].map(|id| cluster.node(id).http_address().to_string()));
    let config =
        format!("scrape_configs: [{{job_name: mks, scrape_interval: 1s, static_configs: [{{targets: {targets:?}}}]}}]");
    fs::write(cluster.path("prometheus.yml"), config).unwrap();
    let flags =
        ["--config.file=prometheus.yml", "--storage.tsdb.path=tsdb", &format!("--web.listen-address={address}")];
    let _prometheus = Server::start(Command::new("prometheus").current_dir(cluster.path("")).args(flags));
    let has_data = |query: &str| {
        let answer = curl(&["--data-urlencode", &format!("query={query}"), &format!("http://{address}/api/v1/query")]);
        let answer: Value = serde_json::from_slice(&answer.stdout).unwrap_or_default();
        answer["data"]["result"].as_array().is_some_and(|all| all.iter().any(|series| series["value"][1] != "NaN"))
    };
    cluster.eventually("all nodes are scraped", async |_| has_data("count(mks_ready) == 3")).await;
    _ = mks_json(
        &cluster.addresses(),
        &["bench", "--rate", "200", "--keys", "10", "--warmup", "0s", "--duration", "2s"],
    );

    let (dashboard, rules): (Value, _) = (serde_json::from_str(&read("grafana.json")).unwrap(), read("alerts.yml"));
    let targets =
        dashboard["panels"].as_array().unwrap().iter().filter_map(|panel| panel["targets"].as_array()).flatten();
    let queries = targets.map(|target| target["expr"].as_str().unwrap());
    let metrics = rules.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| word.starts_with("mks_"));
    let all: BTreeSet<_> = queries.chain(metrics).collect();
    assert!(all.len() > 30, "{all:?}");
    for query in all {
        let query = query.replace("$instance", ".*").replace("$__rate_interval", "5m");
        cluster.eventually(&query, async |_| has_data(&query)).await;
    }
}
