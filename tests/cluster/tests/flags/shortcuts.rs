//! The short ways to name keyspaces and commands.

use super::Shell;
use serde_json::Value;

#[test]
fn the_nearest_keyspace_counts_and_the_variable_narrows_no_backup() {
    let shell = Shell::with_node();
    shell.succeeds("ks create other --ttl 1h30m");
    shell.succeeds("put key default");
    shell.succeeds("MKS_KEYSPACE=other put key other");
    for (line, value) in [
        ("get key", "default"),
        ("get key -k other", "other"),
        ("MKS_KEYSPACE=absent --keyspace other get key", "other"),
        ("MKS_KEYSPACE= -k other get key -k default", "default"),
    ] {
        assert_eq!(shell.succeeds(line).text(), value, "{line}");
    }
    shell.succeeds("MKS_KEYSPACE= ring");
    shell.refuses("MKS_KEYSPACE= del key --all", "MKS_KEYSPACE is empty");
    shell.refuses(r#"-k "" del key --all"#, "--keyspace is empty");
    shell.refuses("-k other repair", "takes no --keyspace");
    shell.refuses("-k other restore --status", "after the command");

    assert!(shell.succeeds("MKS_KEYSPACE=other backup create --to backups --plain").stderr.contains("has no effect"));
    assert!(shell.succeeds("export --from backups --plain").text().contains(r#""value":"default""#));

    shell.succeeds("put key value --sort first");
    let advice = shell.succeeds("MKS_KEYSPACE=other get key -k default").stderr;
    assert!(!advice.contains("`mks range key`"), "the advice would read the other keyspace: {advice}");
    assert!(shell.succeeds("MKS_KEYSPACE=other rm key --all").stderr.contains("other, from MKS_KEYSPACE"));
    shell.succeeds("delete k*");
    assert_eq!([shell.mks("get key").status, shell.mks("get key -k other").status], [0, 3]);

    let shown: Value = serde_json::from_slice(&shell.succeeds("keyspace show other --json").stdout).unwrap();
    assert_eq!(shown["ttl_ms"], 5_400_000);
    assert!(shell.succeeds("keyspace show other").text().contains("\nttl               1h 30m\n"));
    let absent = shell.mks("keyspace show absent");
    assert!(absent.status == 1 && absent.stderr.contains("the cluster has default, other"), "{absent:?}");
}

#[test]
fn suggestions_and_completions_offer_the_commands_for_users() {
    let shell = Shell::without_node();
    shell.refuses("demo --certs secure", "has no TLS");
    assert!(!shell.mks("lock-guar").stderr.contains("lock-guard"));
    let script = shell.succeeds("completions bash").text();
    assert!(script.contains("demo") && !script.contains("lock-guard") && !script.contains("demo-node"));
}
