//! Creates, checks and deletes backups, while commands and nodes are killed and files are damaged.

use super::{Shell, cluster};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_goes_on_after_kills_and_has_the_writes_that_an_owner_missed() {
    let (mut shell, mut cluster) = (Shell::new(), cluster(3, 3, |setup| setup));
    shell.connect(&cluster);
    shell.fill("default", 200, "old");
    let mut first = shell.start("backup create first $TO_REPO --rate 16KiB");
    cluster
        .eventually("the backup has begun", async |_| shell.listed("unfinished") == ["first"] || first.has_ended())
        .await;
    cluster.node_mut(3).kill();
    first.assert_succeeds(&cluster).await;
    assert_eq!(shell.export("$REPO"), shell.export(""));

    shell.fill("default", 200, "new");
    let expected = shell.export("");
    // At this rate, the backup would take hours.
    let slow = shell.start("backup create second $TO_REPO --rate 1");
    cluster.eventually("the backup has begun", async |_| shell.listed("unfinished") == ["second"]).await;
    drop(slow);
    assert_eq!(shell.listed("backups"), ["first"]);
    shell.fails("mks restore second $REPO --as copy", 1, &["\"second\" is not finished"]);

    // Node 1 has coordinated the writes, so the hints for node 3 are lost with it.
    let resumed = shell.start("backup create second $TO_REPO --rate 16KiB");
    cluster.node_mut(1).kill();
    let too_few = ["not created", "with 0 of 1 required owners", "acknowledged writes could be missing"];
    shell.fails("mks backup create third --to other --plain --wait 1s", 4, &too_few);
    cluster.node_mut(3).start();
    resumed.assert_succeeds(&cluster).await;
    assert_eq!((shell.listed("backups"), shell.listed("unfinished")), (vec!["first".into(), "second".into()], vec![]));
    assert_eq!(shell.export("$REPO --backup second"), expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_of_few_changes_are_small_and_restore_exactly() {
    let (mut shell, cluster) = (Shell::new(), cluster(1, 1, |setup| setup));
    shell.connect(&cluster);
    shell.fill("default", 2_000, "old");
    let full = shell.json("backup create $TO_REPO")["bytes_sent"].as_u64().unwrap();
    for round in 1..=3 {
        shell.fill("default", 5 * round, "new");
        shell.succeeds(&format!("mks del k{}", 100 * round));
        let sent = shell.json("backup create $TO_REPO")["bytes_sent"].as_u64().unwrap();
        assert!(sent < full / 20, "{sent} of {full}");
    }
    shell.succeeds("mks backup verify --deep $REPO; mks restore latest $REPO --as copy");
    assert_eq!(shell.export("--keyspace copy"), shell.export(""));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_changes_are_sent_and_each_fault_of_a_repository_is_named_in_one_line() {
    let (mut shell, cluster) = (Shell::new(), cluster(1, 3, |setup| setup));
    shell.connect(&cluster);
    shell.fill("default", 200, "old");
    let sent = |name: &str| {
        let created = shell.json(&format!("backup create {name} $TO_REPO"));
        (created["objects_sent"].as_u64().unwrap(), created["records_read"].as_u64().unwrap())
    };
    assert_eq!([sent("first"), sent("same")], [(8, 200), (0, 0)]);
    let before = shell.succeeds("find repo/objects -type f");
    shell.succeeds("mks put k1 changed");
    assert_eq!(sent("changed").0, 1);
    let after = shell.succeeds("find repo/objects -type f");
    let object = after.lines().find(|file| !before.contains(file)).unwrap();
    assert_eq!(shell.json("backup show latest $REPO")["keyspaces"][0]["keys"], 200);

    shell.succeeds("mks keygen other.key; mkdir photos; touch photos/cat.jpg");
    shell.fails("mks backup list --from repo --key-file other.key", 1, &["wrong backup key", "Nothing was changed"]);
    shell.fails("mks backup list --from repo", 2, &["encrypted"]);
    shell.fails("mks backup create --to repo", 2, &["--key-file", "--plain"]);
    shell.fails("mks backup create --to photos --plain", 1, &["is not a backup repository", "cat.jpg"]);
    shell.fails("mks backup create first $TO_REPO", 1, &["a finished backup has this name"]);
    shell.fails("mks export $REPO --keyspace other", 2, &["has no keyspace \"other\"; it has default"]);

    shell.flip_byte(object);
    let damage = [object.trim_start_matches("repo/"), "Affected: ", "keyspace \"default\""];
    shell.fails("mks backup verify --deep $REPO", 1, &damage);
    let missing = &shell.incomplete("restore changed $REPO --as copy --plan")["missing"];
    assert!(missing["list"][0]["reason"].as_str().unwrap().contains(damage[0]), "{missing}");
    let saved = shell.run("mks export $REPO");
    let is_partial = (1..200).contains(&saved.text().lines().count());
    assert!(saved.status == 1 && is_partial && saved.stderr.contains("1 damaged object"), "{saved:?}");
    let intact_key = saved.text().split('"').nth(3).unwrap().to_owned();
    assert_eq!(shell.export(&format!("$REPO --key {intact_key}")).len(), 1, "--key reads no other object");

    assert_eq!(shell.json("backup delete changed $REPO")["objects"], 1);
    assert_eq!(shell.json("backup delete first $REPO")["objects"], 0, "the backup `same` needs them all");
    assert_eq!(shell.json("backup verify --deep $REPO")["name"], "same");
}
