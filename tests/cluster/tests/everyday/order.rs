//! What needs an order gets a linearizable keyspace, or is refused.

use super::{create, http, printed, settings};
use crate::plugin_lifecycle::{ask, done, install, shown};
use crate::security::{fails, succeeds};
use crate::uploaded_types;
use mks_client::key;
use mks_tests_cluster::{Cluster, skipped};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stock_gets_a_linearizable_keyspace_unless_its_settings_contradict_that() {
    let cluster = Cluster::of(3);
    let client = cluster.node(1).client();
    let refused = client.create_keyspace_if_not_exists(settings("shop", Some("stock"), false)).await.unwrap_err();
    assert!(refused.to_string().contains("stock needs a linearizable keyspace"), "{refused}");
    for weak in ["--w 1", "--durability os"] {
        let create = format!("mks keyspace create shop --datatype stock {weak}");
        fails(&cluster, &create, "stock needs a linearizable keyspace");
    }
    for existed in [false, true] {
        let made = done(&ask(&cluster, 1, &["keyspace", "create", "shop", "--datatype", "stock", "--if-not-exists"]));
        assert!(made["linearizable"] == true && made["existed"] == existed, "{made}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_api_refuses_a_question_until_the_values_are_in_a_linearizable_keyspace() {
    let cluster = Cluster::of(1);
    create(&cluster, settings("loose", Some("pn-counter"), false)).await;
    printed(&cluster, "counter add k 41 -k loose");
    for command in ["counter add k --get", "counter add k --get --ttl 1h --keep-ttl", "apply k add --view"] {
        fails(&cluster, &format!("mks {command} -k loose"), "--linearizable");
    }
    for query in ["view=true", "view=true&keep_ttl=true"] {
        assert_eq!(http(&cluster, 1, &format!("POST loose/apply/k?{query}"), &["--data", "add"]).0, 400);
    }
    // The first client sends unary calls, and the second uses a session.
    for client in [cluster.node(1).client(), cluster.node(1).client().discover().await.unwrap()] {
        let refused = client.add_and_get(key("loose", "k"), 1).await.unwrap_err();
        assert_eq!((refused.reason(), refused.may_have_happened()), ("INVALID", false));
    }
    assert_eq!(printed(&cluster, "counter get k -k loose"), "41\n");

    let restore = "mks keygen backup.key; repository='--to backups --key-file backup.key'
        mks backup create first $repository
        mks keyspace create strict --datatype pn-counter --linearizable
        mks restore first ${repository/--to/--from} --keyspace loose --as strict";
    succeeds(&cluster, restore);
    assert_eq!(printed(&cluster, "counter add k --get -k strict"), "42\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_version_that_declares_an_order_reaches_only_linearizable_keyspaces() {
    let built = match uploaded_types::built() {
        Ok(built) => built,
        Err(reason) => return skipped("a_version_that_declares_an_order_reaches_only_linearizable_keyspaces", &reason),
    };
    let cluster = Cluster::of(1);
    let checked = succeeds(&cluster, &format!("mks plugin check {:?} --cases 10", built.ordered));
    assert!(checked.contains("needs a linearizable keyspace"), "{checked}");
    for (component, name) in [(&built.words, "words@0.1.0"), (&built.ordered, "words@0.6.0")] {
        done(&install(&cluster, 1, component));
        assert_eq!(shown(&cluster, 1, name).unwrap()["needs_order"], *component == built.ordered);
    }
    assert!(succeeds(&cluster, "mks plugin list").contains("words@0.6.0 needs a linearizable keyspace"));
    assert_eq!(
        done(&ask(&cluster, 1, &["keyspace", "create", "new", "--datatype", "words@0.6.0"]))["linearizable"],
        true
    );

    create(&cluster, settings("loose", Some("words@0.1.0"), false)).await;
    create(&cluster, settings("strict", Some("words@0.1.0"), true)).await;
    fails(&cluster, "mks keyspace alter loose --datatype words@0.6.0", "mks export loose.jsonl --states");
    succeeds(&cluster, "mks apply lasting add red -k loose");
    succeeds(&cluster, "mks keyspace alter loose --ttl 7d --validator json-schema --param schema=true");
    let advice = "mks keyspace alter loose --datatype words@0.6.0 2>&1 | cut -s -d'`' -f2";
    succeeds(&cluster, &succeeds(&cluster, &format!("{advice} || true")));
    let [loose, copy] = ["loose", "loose-2"].map(|name| done(&ask(&cluster, 1, &["keyspace", "show", name])));
    assert!(copy["ttl_ms"] == 604_800_000 && copy["validator"] == loose["validator"], "{copy}");
    assert!(!succeeds(&cluster, "mks export --states -k loose-2").contains("expires_ms"));
    succeeds(&cluster, "mks keyspace alter loose --no-validator");
    succeeds(&cluster, "mks keyspace alter strict --datatype words@0.6.0");
    for keyspace in ["new", "loose", "strict"] {
        printed(&cluster, &format!("apply k add red -k {keyspace}"));
    }
}
