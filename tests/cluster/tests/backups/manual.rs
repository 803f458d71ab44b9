//! Runs the commands of `docs/operations/backup.md`.

use super::{Shell, cluster};
use crate::tutorial::{assert_as_shown, completed, examples, fits};

const PAGE: &str = include_str!("../../../../docs/operations/backup.md");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dropped_keyspace_comes_back_as_the_backup_page_says() {
    let mut shell = Shell::new();
    let home = shell.path("").display().to_string();
    let localized = |text: &str| text.replace("/etc/mks/", &format!("{home}etc/")).replace("/mnt/", &home);
    let section = localized(PAGE.split("```toml\n").nth(1).unwrap().split("```").next().unwrap());
    std::fs::create_dir(shell.path("etc")).unwrap();
    std::fs::write(shell.path("etc/mks.toml"), &section).unwrap();
    let cluster = cluster(1, 3, |setup| setup.with(&section));
    shell.connect(&cluster);
    shell.succeeds(
        "mks keyspace create orders; mks put order-1 paid --keyspace orders; mks put order-2 sent --keyspace orders",
    );
    let (mut variables, mut before) = (String::new(), String::new());
    for (command, shown) in examples("operations/backup.md") {
        let command = localized(&completed(&command, &before));
        if command.starts_with("export ") {
            variables = command;
            continue;
        }
        let script = format!("exec 2>&1; {variables}\n{command}");
        // The reader waits for the first scheduled backup here.
        if command.starts_with("mks status") {
            cluster.eventually(&shown, async |_| fits(shown.trim(), shell.run(&script).text().trim())).await;
        }
        let output = shell.run(&script);
        assert_as_shown(&command, &shown, output.status, &output.text());
        before += &output.text();
    }
    assert_eq!(shell.succeeds("mks get order-2 --keyspace orders"), "sent");
}
