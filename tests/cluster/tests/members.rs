//! Membership: the operator's commands.

use mks_tests_cluster::{Cluster, NodeSetup, mks_at, mks_json};

const REFUSED: i32 = 1;
const USAGE: i32 = 2;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operators_can_list_members_and_events_and_plan_a_change() {
    let mut cluster = Cluster::of(3);
    cluster.add(4, &NodeSetup::joiner(&[1])).start();
    cluster.wait_ready();
    let addresses = cluster.node(1).client_address().to_string();
    let members = mks_json(&addresses, &["node", "list"]);
    let states: Vec<_> = members.as_array().unwrap().iter().map(|m| m["standing"].as_str().unwrap()).collect();
    assert_eq!(states, ["up", "up", "up", "joining"]);
    let warnings = mks_json(&addresses, &["status"])["warnings"].to_string();
    assert!(warnings.contains("n4 owns nothing"), "{warnings}");

    let epochs = mks_json(&addresses, &["epoch"]);
    let events = epochs["events"].as_array().unwrap();
    let joined = events.iter().find(|event| event["what"] == "n4 joined the cluster").expect("the join is listed");
    assert_eq!(joined["who"], "n4");
    assert!(joined["at_ms"].as_u64() > Some(1_700_000_000_000), "{joined}");
    assert!(mks_at(&addresses, &["keyspace", "create", "ours"]).status == 0);
    let epochs = mks_at(&addresses, &["epoch"]).text();
    assert!(epochs.contains("keyspace \"ours\" was created") && epochs.contains('@'), "no user is named:\n{epochs}");

    cluster
        .eventually("gossip has converged", async |cluster| {
            let members = cluster.node(1).client().members().await;
            members.is_ok_and(|members| members.len() == 4 && members.iter().all(|member| member.alive))
        })
        .await;
    let plan = mks_json(&addresses, &["node", "accept", "4", "--plan"]);
    assert_eq!((plan["partitions"].as_u64(), plan["moved"].as_u64()), (Some(12), Some(12)), "{plan}");
    assert_eq!(plan["loads"].as_array().unwrap().len(), 4);
    assert!(mks_at(&addresses, &["node", "accept", "4", "--plan"]).text().contains("will own"));
    assert_eq!(mks_at(&addresses, &["node", "accept", "4", "--plan", "--wait"]).status, USAGE, "nothing to wait for");
    for (arguments, word) in [
        (vec!["node", "leave", "1", "2", "3"], "0 members would be left"),
        (vec!["node", "leave", "9"], "no member n9"),
        (vec!["node", "leave", "2", "--dead"], "NODE_ALIVE"),
        (vec!["node", "replace", "2", "--by", "4"], "NODE_ALIVE"),
        (vec!["node", "accept", "2"], "STANDING"),
        (vec!["node", "accept", "4", "9"], "no member n9"),
        (vec!["node", "replace", "9", "--by", "4"], "no member n9"),
        (vec!["node", "weight", "9", "50"], "no member n9"),
    ] {
        for how in [&["--plan"][..], &[]] {
            let output = mks_at(&addresses, &[&arguments[..], how].concat());
            assert_eq!(output.status, REFUSED, "{arguments:?}: {output:?}");
            assert!(output.stderr.contains(word), "{arguments:?}: {}", output.stderr);
        }
    }
    let (seen, now) = (plan["epoch"].as_u64().unwrap(), mks_json(&addresses, &["epoch"])["epoch"].as_u64().unwrap());
    assert_eq!(seen, now, "a plan changes nothing");
    assert!(mks_at(&addresses, &["keyspace", "create", "since"]).status == 0);
    let stale = mks_at(&addresses, &["node", "accept", "4", "--planned-in", &seen.to_string()]);
    assert!(stale.status == REFUSED && stale.stderr.contains("STALE_PLAN"), "{stale:?}");
    let moves = mks_json(&addresses, &["moves"]);
    assert_eq!((&moves["asked"], &moves["over"]), (&0.into(), &true.into()), "no change was accepted");
}
