//! `mks import` retries like a library. These scenarios need the suite's relays.

use super::suite::{NODES, PLAIN, Suite, eventually};
use mks_tests_cluster::{Output, mks_at};
use serde_json::{Value, json};

/// Imports `lines`, and withholds the answer to the batch with `mark`. The connection breaks after `meanwhile`.
fn import_losing_answer(suite: &Suite, lines: &[Value], mark: &str, meanwhile: impl FnOnce()) -> Output {
    let file = tempfile::Builder::new().suffix(".jsonl").tempfile().unwrap();
    std::fs::write(&file, lines.iter().map(Value::to_string).collect::<Vec<_>>().join("\n")).unwrap();
    let addresses = NODES.map(|node| suite.relay_address(node).to_string()).join(",");
    std::thread::scope(|scope| {
        let withheld = suite.traffic.lose_answer(mark);
        let import = scope.spawn(|| mks_at(&addresses, &["import", file.path().to_str().unwrap()]));
        eventually("a node has the batch", || !suite.traffic.receivers(mark).is_empty());
        meanwhile();
        drop(withheld);
        import.join().unwrap()
    })
}

pub(super) fn the_later_line_of_a_key_wins_after_a_retry(suite: &Suite) {
    let (key, later) = (suite.observer.key_in(PLAIN), suite.observer.mark());
    let lines = ["earlier", &later].map(|value| json!({"key": key.name, "value": value}));
    let output = import_losing_answer(suite, &lines, &later, || ());
    assert_eq!(output.status, 0, "{output:?}");
    assert_eq!(suite.observer.values(&key), [later]);
}

pub(super) fn a_retry_spares_a_corrected_value(suite: &Suite) {
    let keys = [(); 2].map(|()| suite.observer.key_in(PLAIN));
    let lines = keys.each_ref().map(|key| json!({"key": key.name, "value": "imported"}));
    let output = import_losing_answer(suite, &lines, &keys[0].name, || {
        eventually("the value is imported", || suite.observer.values(&keys[0]) == ["imported"]);
        suite.observer.ok(keys[0].put("corrected"));
    });
    assert_eq!(keys.map(|key| suite.observer.values(&key)), [["corrected"], ["imported"]]);
    let names_line = output.stderr.contains("line 1") && !output.stderr.contains("line 2");
    assert!(output.status == 0 || names_line && output.stderr.contains("OUTCOME_UNKNOWN"), "{output:?}");
}
