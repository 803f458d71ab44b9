//! Scenarios for transactions.

use super::driver::{Driver, Key, number};
use super::lost_answers::lose_answer;
use super::suite::{IDS, LINEARIZABLE, PLAIN, Suite, eventually};
use serde_json::{Value, json};

const TRANSFERS: u64 = 30;

/// A transaction. Each item has the form of a request for its key.
fn transact(first: &Key, items: &[Value]) -> Value {
    first.op_with("transact", json!({"items": items}))
}

fn create(key: &Key, value: &str) -> Value {
    key.op_with("put", json!({"value": value, "if_absent": true}))
}

fn add_one(key: &Key) -> Value {
    key.op_with("apply", json!({"value": "add 1", "question": ""}))
}

pub(super) fn all_items_take_effect_or_none(suite: &Suite, driver: &Driver) {
    let [order, draft, rule] = [(); 3].map(|()| driver.key_in(LINEARIZABLE));
    let counter = driver.key_in(IDS);
    driver.ok(draft.put("draft"));
    let revision = driver.ok(rule.put("rule"));
    let items = [create(&order, "order"), add_one(&counter), draft.op("delete"), rule.op("get")];
    let results = driver.ok(transact(&order, &items));
    assert_eq!(results[0]["revision"], suite.observer.ok(order.op("get"))["revision"]);
    assert_eq!(results[1]["answer"], "1");
    assert_eq!((&results[3]["value"], &results[3]["revision"]), (&json!("rule"), &revision));
    assert!(suite.observer.values(&draft).is_empty());

    let outdated = rule.op_with("check", json!({"if_revision": (number(&revision) + 1).to_string()}));
    let error = driver.send(transact(&counter, &[add_one(&counter), order.op("delete"), outdated])).error();
    let expected = (&json!("CONDITION_FAILED"), &json!(2), &json!(false));
    assert_eq!((&error["reason"], &error["item"], &error["may_have_happened"]), expected);
    assert_eq!(driver.refusal(transact(&counter, &[add_one(&counter), driver.key_in(PLAIN).put("plain")])), "INVALID");
    assert_eq!(suite.observer.ok(counter.op("count")), "1");
    assert_eq!(suite.observer.values(&order), ["order"]);
}

pub(super) fn concurrent_transfers_keep_the_total(_: &Suite, driver: &Driver) {
    let bank = driver.key_in(LINEARIZABLE);
    let balances = || {
        let found = driver.ok(bank.op_with("get_many", json!({"sort_keys": ["a", "b"], "consistent": true})));
        [0, 1].map(|at| found[at].as_str().map_or(0, |text| text.parse::<i64>().unwrap()))
    };
    let transfer = bank.op_with("transfer", json!({"sort_keys": ["a", "b"]}));
    let transfers = Vec::from_iter((0..TRANSFERS).map(|_| driver.send(transfer.clone())));
    let mut runs = 0;
    for transfer in transfers {
        assert_eq!(balances().iter().sum::<i64>(), 0);
        runs += transfer.ok().as_u64().unwrap();
    }
    assert_eq!(balances(), [-TRANSFERS.cast_signed(), TRANSFERS.cast_signed()]);
    assert!(runs <= 5 * TRANSFERS, "{TRANSFERS} transfers took {runs} runs");
}

pub(super) fn a_transaction_whose_answer_is_lost_commits_once(suite: &Suite, driver: &Driver) {
    let (order, counter) = (driver.key_in(LINEARIZABLE), driver.key_in(IDS));
    let request = transact(&order, &[create(&order, "first"), add_one(&counter)]);
    let pending = lose_answer(suite, driver, request, || {
        eventually("the transaction has committed", || suite.observer.values(&order) == ["first"]);
        suite.observer.ok(order.put("later"));
    });
    let results = pending.ok();
    assert!(results.is_null() || results[1]["answer"] == "1", "{results}");
    assert_eq!(suite.observer.ok(counter.op("count")), "1");
    assert_eq!(suite.observer.values(&order), ["later"]);
}
