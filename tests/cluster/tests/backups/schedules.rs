//! Backups that the cluster's leader takes and deletes by a schedule.

use super::{Shell, cluster};
use mks_tests_cluster::{Cluster, metric};

/// Whether two backups are kept, and both are newer than `name`.
fn has_replaced(shell: &Shell, name: &str) -> bool {
    let kept = shell.listed("backups");
    kept.len() == 2 && kept.iter().all(|other| other.as_str() > name)
}

/// Waits until `find` returns something.
async fn found<T>(cluster: &Cluster, what: &str, find: impl Fn() -> Option<T>) -> T {
    let mut found = None;
    cluster.eventually(what, async |_| find().map(|value| found = Some(value)).is_some()).await;
    found.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_schedule_keeps_the_newest_backups_across_leaders_and_reports_failures() {
    let mut shell = Shell::new();
    let target = |name: &str, folder: &str, key: &str| {
        format!("[backup.targets.{name}]\nurl = {:?}\nkey_file = {:?}\n", shell.path(folder), shell.path(key))
    };
    let targets = target("near", "repo", "backup.key") + &target("broken", "other", "missing.key");
    let mut cluster = cluster(3, 2, |setup| setup.with(&targets));
    shell.connect(&cluster);
    shell.succeeds("mks put before 1");
    shell.fails("mks backup schedule far --every 1d", 1, &["has no backup target \"far\""]);
    assert_eq!(shell.json("backup schedule near --every 1s --keep 2")[0]["keep"], 2);
    let first = found(&cluster, "there is a backup", || shell.listed("backups").pop()).await;
    cluster.eventually("the first backup is deleted", async |_| has_replaced(&shell, &first)).await;

    // A leader that dies while it deletes would delay the next one by a lease of 30 s. So the schedule pauses.
    shell.succeeds("mks backup schedule near --every 366d --keep 2");
    let is_quiet = async |_: &Cluster| {
        let (reported, kept) = (shell.json("backup schedule")[0]["last"]["name"].clone(), shell.listed("backups"));
        let temporary = shell.run("find repo -type f | grep -v -e /objects/ -e /backups/ -e /mks-backup").stdout;
        kept.len() == 2 && reported == kept[1].as_str() && temporary.is_empty()
    };
    cluster.eventually("no backup is running", is_quiet).await;
    let leader = found(&cluster, "a node leads", || shell.json("status")["log"]["leader"].as_u64()).await;
    cluster.node_mut(leader).kill();
    let (last, survivor) = (shell.listed("backups").pop().unwrap(), cluster.node(1 + leader % 3));
    shell.addresses = survivor.client_address().to_string();
    let resume = "mks put after 2; mks backup schedule near --every 1s --keep 2";
    cluster.eventually("another node leads", async |_| shell.run(resume).status == 0).await;
    cluster.eventually("the old leader's backups are deleted", async |_| has_replaced(&shell, &last)).await;
    assert!(shell.succeeds("mks backup schedule near --off").contains("its backups stay"));
    let from = format!("--from near --config {:?}", survivor.config_path());
    assert_eq!(shell.export(&from), shell.export(""));

    let status = shell.succeeds("mks status");
    assert!(status.lines().any(|line| line.starts_with("last backup: near-") && line.ends_with(" old")), "{status}");
    let began_ms = shell.json("status")["backups"]["last"]["began_ms"].as_f64().unwrap();
    let seconds = metric(&survivor.metrics(), "mks_backup_last_success_timestamp_seconds", &[]);
    assert!(began_ms > 0.0 && seconds * 1e3 > began_ms - 1.0, "{seconds} s, {began_ms} ms");

    shell.succeeds("mks backup schedule broken --every 1d");
    let is_reported = async |_: &Cluster| shell.run("mks doctor").text().contains("BACKUP_FAILED");
    cluster.eventually("the failure is a warning", is_reported).await;
    let fails = async |_: &Cluster| {
        let status = shell.succeeds("mks status");
        status.lines().any(|line| line.starts_with("backups to broken FAIL") && line.contains("missing.key"))
    };
    cluster.eventually("the status names the cause", fails).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_schedule_saves_the_chosen_keyspaces_and_warns_of_damage_and_of_a_lost_repository() {
    let mut shell = Shell::new();
    let (folder, key) = (shell.path("repo"), shell.path("backup.key"));
    let cluster =
        cluster(1, 1, |setup| setup.with(&format!("[backup.targets.near]\nurl = {folder:?}\nkey_file = {key:?}\n")));
    shell.connect(&cluster);
    shell.succeeds("mks keyspace create cache; mks put k old; mks put k x --keyspace cache");
    shell.fails("mks backup schedule near --every 1s --except chache", 1, &["chache"]);
    let schedule = "backup schedule near --every 1s --except cache --check 100%";
    assert_eq!(shell.json(&format!("{schedule} --keep-daily 7 --keep 1000"))[0]["keep_daily"], 7);
    let first = found(&cluster, "there is a backup", || shell.listed("backups").into_iter().next()).await;
    assert_eq!(shell.json(&format!("backup show {first} $REPO"))["keyspaces"].as_array().unwrap().len(), 1);

    // Only the earlier backups need the damaged object, so no later one repairs it.
    let object = shell.succeeds("find repo/objects -type f");
    shell.succeeds("mks put k new");
    cluster.eventually("a backup has the new value", async |_| shell.export("$REPO") == shell.export("")).await;
    shell.flip_byte(&object);
    let warns = |code: &str| shell.run("mks doctor").text().contains(code);
    cluster.eventually("the damage is a warning", async |_| warns("BACKUP_DAMAGED")).await;
    assert!(shell.succeeds("mks status").contains(&first));
    shell.incomplete(&format!("restore {first} $REPO --as copy"));
    shell.succeeds(&format!("mks {schedule} --keep 1 --reset"));
    let has_pruned = async |_: &Cluster| shell.listed("backups").len() <= 3;
    cluster.eventually("the schedule has deleted backups", has_pruned).await;
    assert_eq!(shell.listed("backups")[0], first, "an unfinished restore needs it");
    shell.succeeds("mks keyspace drop copy --yes");
    cluster.eventually("the damaged backups are deleted", async |_| !warns("BACKUP_DAMAGED")).await;

    for (change, found) in [
        ("mv repo own", "no repository"),
        ("mks backup create --to new --key-file backup.key; rm -rf repo; mv -T new repo", "another repository"),
    ] {
        shell.succeeds(change);
        let fails = async |_: &Cluster| shell.succeeds("mks status").contains(&format!("finds {found} in"));
        cluster.eventually(found, fails).await;
        assert!(warns("BACKUP_FAILED") && shell.listed("backups").iter().all(|name| !name.starts_with("near")));
    }
    // Without its backups, the schedule's own repository is like an older copy of it.
    shell.succeeds(
        "mks backup schedule near --every 366d --except cache --reset; rm -r repo own/backups/*; mv own repo",
    );
    let has_warned = async |_: &Cluster| shell.succeeds("mks status").contains("an older copy of the repository");
    cluster.eventually("the cluster warns of an older copy", has_warned).await;
    assert!(warns("BACKUP_DAMAGED"));
    cluster.eventually("the schedule goes on", async |_| !warns("BACKUP_FAILED")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn setting_a_schedule_again_keeps_the_options_that_are_left_out() {
    let mut shell = Shell::new();
    let (folder, key) = (shell.path("repo"), shell.path("backup.key"));
    let cluster =
        cluster(1, 1, |setup| setup.with(&format!("[backup.targets.near]\nurl = {folder:?}\nkey_file = {key:?}\n")));
    shell.connect(&cluster);
    shell.succeeds("mks keyspace create cache");
    let set = |options: &str| {
        let schedule = &shell.json(&format!("backup schedule near {options}"))[0];
        let fields = ["offset_ms", "keep", "keep_monthly", "keyspaces", "except", "check_percent"];
        fields.map(|field| schedule[field].to_string()).join(" ")
    };
    set("--every 1d --at 07:00 --keep 14 --keep-monthly 12 --except cache --check 5%");
    assert_eq!(set("--every 6h --keep 56"), r#"3600000 56 12 [] ["cache"] 5"#);
    assert_eq!(set("--every 6h --keyspace default"), r#"3600000 56 12 ["default"] [] 5"#);
    assert_eq!(set("--every 6h --keep-monthly 3 --reset"), "0 null 3 [] [] null");
    shell.succeeds("mks backup schedule near --off");
}
