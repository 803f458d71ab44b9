//! Plugins with parameters: in two keyspaces, with mistakes, and through a backup.

use super::Shell;
use crate::inspectors::{SCHEMA, wait_latest_level};
use mks_tests_cluster::{Cluster, metric_sum};

async fn one_node(shell: &mut Shell) -> Cluster {
    let cluster = Cluster::of(1);
    wait_latest_level(&cluster).await;
    shell.connect(&cluster);
    cluster
}

/// Puts two documents into the keyspaces `by-a` and `by-b`, and returns what each then has.
fn winners(shell: &Shell, key: &str) -> [String; 2] {
    ["by-a", "by-b"].map(|keyspace| {
        shell.succeeds(&format!(
            r#"for value in '{{"a":2,"b":1}}' '{{"a":1,"b":2}}' '{{"a":0,"b":0}}'; do
                 mks put {key} "$value" -k {keyspace} >/dev/null
               done
               mks get {key} -k {keyspace}"#
        ))
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keyspaces_have_their_own_parameters_and_a_restore_brings_them_back() {
    let mut shell = Shell::new();
    let cluster = one_node(&mut shell).await;
    let create = |name: &str, rest: &str| format!("mks keyspace create {name} --resolver highest-field {rest}");
    shell.succeeds(&create("by-a", "--param field=/a"));
    let compiled = || metric_sum(&cluster.node(1).metrics(), "mks_sandbox_compiled_total", &[]);
    let before = compiled();
    shell.fails(&create("x", "--param field=a"), 1, &["highest-field", "/a"]);
    shell.fails(&create("x", "--param field=/a --param feild=/b"), 1, &["no parameter `feild`"]);
    shell.fails(&create("x", ""), 1, &["needs parameters"]);
    shell.fails("mks keyspace alter by-a --param field=/b", 2, &["--resolver"]);
    shell.succeeds(&create("by-b", "--param field=/b"));
    assert_eq!(compiled(), before, "other parameters need no compilation");
    assert_eq!(
        shell.json("keyspace create by-b --resolver highest-field --param field=/b --if-not-exists")["existed"],
        true
    );
    let expected = [r#"{"a":2,"b":1}"#, r#"{"a":1,"b":2}"#];
    assert_eq!(winners(&shell, "k"), expected);

    std::fs::write(shell.path("order.json"), SCHEMA).unwrap();
    shell.succeeds("mks keyspace create orders; mks put old 'from before the rule' -k orders");
    shell.succeeds("mks keyspace alter orders --validator json-schema --param schema=@order.json");
    shell.succeeds("mks backup create monday $TO_REPO");
    drop(cluster);

    let _other = one_node(&mut shell).await;
    shell.succeeds("mks restore monday $REPO");
    assert_eq!(winners(&shell, "other"), expected);
    assert_eq!(shell.succeeds("mks get old -k orders"), "from before the rule");
    shell.fails(r#"mks put new '{"total": -1}' -k orders"#, 1, &["/total", "VALUE_REFUSED"]);
    assert_eq!(shell.json("plugin show json-schema")[0]["parameters"]["schema"], SCHEMA);
}
