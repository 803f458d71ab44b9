//! A keyspace that has lost copies refuses reads and backups, until it is restored or its loss is accepted.

use super::{KEYS, Shell, cluster};
use crate::rebalancing::joined;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_loss_lasts_until_a_restore_or_the_operator_ends_it() {
    let (mut shell, mut cluster) = (Shell::new(), cluster(3, 3, |setup| setup));
    shell.connect(&cluster);
    shell.succeeds("mks keyspace create orders --n 1; mks keyspace create locks --n 1 --linearizable");
    cluster.wait_same_epoch().await;
    shell.fill("orders", KEYS, "old");
    shell.fill("locks", 40, "held");
    shell.succeeds("mks backup create monday $TO_REPO");
    cluster.node_mut(3).kill();
    joined(&mut cluster, 4).await;
    cluster.wait_down(3, &[1, 2]).await;
    shell.addresses = cluster.node(1).client_address().to_string();
    let planned = shell.succeeds("mks node replace 3 --by 4 --plan");
    assert!(planned.contains("OUTAGE: keyspace \"locks\" loses the majority"), "{planned}");
    let refused = shell.run("mks node replace 3 --by 4 --wait").stderr;
    let epoch = refused.split(' ').skip_while(|word| *word != "--planned-in").nth(1).expect(&refused);
    shell.succeeds(&format!("mks node replace 3 --by 4 --wait --planned-in {epoch}"));

    let doctor = || shell.run("mks doctor").text();
    let advice = "restore --at now --from REPOSITORY --keyspace orders --missing";
    assert!(doctor().contains("DATA_LOST") && doctor().contains(advice), "{}", doctor());
    let lacking = shell.incomplete("backup create tuesday $TO_REPO")["lacking"].to_string();
    assert!(lacking.contains("accept-loss orders") && lacking.contains("accept-loss locks"), "{lacking}");
    // The keyspace is part of what selects a key's partition.
    let [lost, lost_order] = ["locks", "orders"].map(|keyspace| {
        let is_refused = |key: &String| shell.run(&format!("mks get {key} -k {keyspace}")).stderr.contains("DATA_LOST");
        (1..=40).map(|number| format!("k{number}")).find(is_refused).expect("node 3 had a third of the keys")
    });
    let take = format!("mks put {lost} taken -k locks --if-absent");
    shell.fails(&take, 1, &["DATA_LOST", "mks keyspace accept-loss locks"]);
    // An export may print whole partitions before it meets a lost one.
    for read in [format!("get {lost_order}"), "list --count".to_owned(), "export >/dev/null".to_owned()] {
        shell.fails(&format!("mks {read} -k orders"), 1, &["DATA_LOST", "mks keyspace accept-loss orders"]);
    }
    assert!((1..KEYS as usize).contains(&shell.export("--keyspace orders --r 1").len()));

    shell.succeeds(&format!("mks {}", advice.replace("--from REPOSITORY", "$REPO")));
    assert_eq!(shell.export("--keyspace orders").len(), KEYS as usize);
    shell.fails("mks keyspace accept-loss orders", 1, &["no loss to accept"]);
    shell.succeeds("mks keyspace accept-loss locks");
    cluster.wait_same_epoch().await;
    shell.succeeds(&format!("{take}; mks backup create wednesday $TO_REPO"));
    assert!(!doctor().contains("DATA_LOST"), "{}", doctor());
}
