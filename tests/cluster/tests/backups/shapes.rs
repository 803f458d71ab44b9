//! Restores all kinds of keyspaces into a cluster of another size, engine and number of partitions.

use super::{Shell, cluster};
use crate::engines::lacks_rocksdb;
use crate::plugin_lifecycle::{built, done, install};
use mks_tests_cluster::skipped;

const KEYSPACES: &str = "
    mks keyspace create sessions --ttl 1h
    mks keyspace create carts --resolver keep-siblings
    mks keyspace create baskets --resolver cart-merge
    mks keyspace create hits --datatype pn-counter
    mks keyspace create tags --datatype or-set
    mks keyspace create locks --linearizable
    mks keyspace create seats --linearizable --datatype pn-counter";

/// `at NODE ARGUMENTS` sends a command to one node. Operations through different nodes leave concurrent states.
const VALUES: &str = r#"
    at() { mks --addr "$(cut -d, -f$1 <<< $MKS_ADDR)" "${@:2}"; }
    mks put ada one --sort 2026-01; mks put ada two --sort 2026-02; mks put ada three --sort 2026-03
    mks del ada --sort 2026-02; mks del k7
    printf '\xff\x00' > bytes; mks put binary --file bytes; mks put empty ''
    mks put hour x --keyspace sessions; mks put ever x --ttl never --keyspace sessions
    mks put expired x --ttl 1ms --keyspace sessions
    at 1 put cart milk --keyspace carts; at 2 put cart eggs --keyspace carts; at 3 put single tea --keyspace carts
    at 1 put basket '1 bread' --keyspace baskets; at 2 put basket '2 milk' --keyspace baskets
    at 1 counter add page 5 --keyspace hits; at 2 counter add page -2 --keyspace hits
    mks counter add gone 1 --keyspace hits; mks del gone --keyspace hits
    at 1 set add post red green --keyspace tags; at 2 set add post blue --keyspace tags
    mks set rm post green --keyspace tags
    mks put owner ada --keyspace locks; mks put gone x --keyspace locks; mks del gone --keyspace locks
    mks counter add row 7 --keyspace seats
    mks put prize 'a long value' --keyspace prizes; mks put prize short --keyspace prizes"#;

/// The arguments of each export, with its number of lines.
const EXPORTS: [(&str, usize); 12] = [
    ("--keyspace default", 103),
    ("--keyspace default --format csv", 104),
    ("--keyspace sessions", 2),
    ("--keyspace carts", 2),
    ("--keyspace carts --format csv", 4),
    ("--keyspace baskets", 1),
    ("--keyspace hits --values", 1),
    ("--keyspace hits --states", 1),
    ("--keyspace tags --values", 1),
    ("--keyspace locks", 1),
    ("--keyspace seats --states --format csv", 2),
    ("--keyspace prizes", 1),
];

const FENCING_TOKEN: &str = "mks lock job --keyspace locks -- sh -c 'echo $MKS_FENCING_TOKEN'";

fn revision(shell: &Shell) -> u64 {
    shell.json("get owner --keyspace locks")["revision"].as_str().unwrap().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_on_fjall_are_restored_to_five_on_rocksdb_with_other_partitions() {
    let plugin = built().inspect_err(|why| skipped("a backup of an uploaded resolver", why)).ok();
    let (mut shell, source) = (Shell::new(), cluster(3, 3, |setup| setup));
    shell.connect(&source);
    let resolver = plugin.map_or("longest", |built| {
        done(&install(&source, 1, &built.biggest));
        "biggest@0.1.0"
    });
    shell.succeeds(&format!("{KEYSPACES}\nmks keyspace create prizes --resolver {resolver}"));
    let root = format!("mks --cluster-key {:?}", source.key_path());
    let token = shell.succeeds(&format!(
        "({root} role grant reader read:default; {root} user add report --role reader) >&2; {root} token create report"
    ));
    source.wait_same_epoch().await;
    shell.fill("default", 100, "old");
    shell.succeeds(VALUES);
    let created = shell.run(&format!("mks backup create anonymous $TO_REPO; {root} backup create monday $TO_REPO"));
    assert_eq!(created.stderr.matches("has no users, because you lack the right").count(), 1, "{created:?}");
    source.eventually("the status has it", async |_| shell.json("status")["backups"]["last"]["name"] == "monday").await;
    let (old_revision, old_token) = (revision(&shell), shell.succeeds(FENCING_TOKEN).parse::<u64>().unwrap());
    let live = EXPORTS.map(|(arguments, _)| shell.export(arguments));
    drop(source);

    for ((arguments, lines), live) in EXPORTS.iter().zip(&live) {
        assert_eq!(live.len(), *lines, "{arguments}: {live:?}");
        assert_eq!(&shell.export(&format!("{arguments} $REPO")), live, "{arguments}, from the backup");
    }
    assert_eq!(shell.export("$REPO --key ada --key k7"), live[0][..2]);
    shell.fails("mks export $REPO --key k7", 3, &["not found"]);

    let engine = if lacks_rocksdb("a restore to RocksDB") { "fjall" } else { "rocksdb" };
    let target = cluster(5, 4, |setup| setup.with_adapter(engine));
    shell.connect(&target);
    shell.fails("mks backup create $TO_REPO", 1, &["belongs to cluster", "Nothing was changed"]);
    shell.fails("mks restore anonymous $REPO --users", 1, &["has no users", "Nothing was changed"]);
    shell.fails("mks restore latest $REPO --users", 1, &["UNAUTHENTICATED"]);
    let restored = shell.json(&format!("restore latest $REPO --users --cluster-key {:?}", target.key_path()));
    assert_eq!((&restored["backup"], &restored["users"]["users"][0]), (&"monday".into(), &"report".into()));
    assert_eq!((&restored["written"], &restored["access_control"]), (&113.into(), &false.into()), "{restored}");
    for ((arguments, _), live) in EXPORTS.iter().zip(&live) {
        assert_eq!(&shell.export(arguments), live, "{arguments}, after the restore");
    }
    assert!(revision(&shell) > old_revision);
    assert!(shell.succeeds(FENCING_TOKEN).parse::<u64>().unwrap() > old_token);
    assert!(shell.succeeds(&format!("MKS_TOKEN={token} mks whoami")).contains("read:default"));
    let changed = "mks counter add page 1 --keyspace hits >&2; mks counter get page --keyspace hits
                   mks put prize tiny --keyspace prizes >&2; mks get prize --keyspace prizes";
    assert_eq!(shell.succeeds(changed), "4\na long value", "the data type and the resolver work on restored values");
}
