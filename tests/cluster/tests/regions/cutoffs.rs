//! Counters that are deleted or expire in `eu` during a cut, while `us` goes on adding to them.

use super::layout::{EU, US, ask, done, wait_both_print};
use mks_tests_cluster::Cluster;

/// Each counter, with its total after the cut. Only a new value in its own region removes the addition that expired.
const COUNTERS: [(&str, &str); 4] =
    [("deleted", "1100"), ("expired-and-reused", "1110"), ("expired", "1011"), ("imported", "1010")];
const NOT_FOUND: i32 = 3;

pub(super) fn prepare(cluster: &Cluster) {
    for (name, _) in COUNTERS {
        done(cluster, EU[0], &format!("counter add {name} 10 -k visits --region all"));
    }
}

pub(super) async fn change(cluster: &Cluster) {
    done(cluster, EU[0], "del deleted -k visits");
    done(cluster, EU[0], "del imported -k visits");
    import_unchanged(cluster, "imported");
    for name in ["expired-and-reused", "expired"] {
        done(cluster, EU[0], &format!("counter add {name} 1 -k visits --ttl 1s"));
        let is_absent =
            async |cluster: &Cluster| ask(cluster, EU[0], &format!("view {name} -k visits")).status == NOT_FOUND;
        cluster.eventually(&format!("{name} is absent in eu"), is_absent).await;
    }
    for name in ["deleted", "expired-and-reused"] {
        done(cluster, EU[0], &format!("counter add {name} 100 -k visits"));
    }
    for (name, _) in COUNTERS {
        done(cluster, US[0], &format!("counter add {name} 1000 -k visits"));
    }
}

/// Lets `us` import the value that a counter has there.
fn import_unchanged(cluster: &Cluster, name: &str) {
    let states = done(cluster, US[0], "export --states -k visits");
    let file = tempfile::Builder::new().suffix(".jsonl").tempfile().unwrap();
    std::fs::write(&file, states.lines().find(|line| line.contains(name)).unwrap()).unwrap();
    done(cluster, US[0], &format!("import {} -k visits", file.path().display()));
}

/// Waits until the delete has removed the old value in both regions, and nothing has removed a later addition.
pub(super) async fn wait_merged(cluster: &Cluster) {
    for (name, total) in COUNTERS {
        wait_both_print(cluster, &format!("counter get {name} -k visits"), total).await;
    }
}
