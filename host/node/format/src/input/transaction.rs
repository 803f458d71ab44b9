//! A transaction as JSON, for `mks txn` and `POST /v1/transaction`: its items, and its results.
//!
//! ```json
//! {"put": "order:17", "keyspace": "orders", "value": "2 lamps", "if_absent": true}
//! {"apply": "lamp", "keyspace": "shelves", "operation": "take 2"}
//! ```

use super::{WholeNumber, condition, either, elements, null_as_empty, object};
use crate::fault::{Fault, Reason};
use crate::items;
use mks_logic::protocol::operation::transaction::{BYTES_MAX, ITEMS_MAX};
use mks_proto::v1::transact_item::Action;
use mks_proto::v1::{Key, TransactItem, TransactResult};
use serde::Deserialize;
use serde_json::{Map, Value, json};

/// The limit for the JSON of a transaction. Base64 and escapes need more space than the bytes that they stand for.
pub const JSON_BYTES_MAX: usize = 2 * BYTES_MAX;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with \"put\", \"delete\", \"apply\", \"get\" or \"check\"")]
struct Fields {
    put: Option<String>,
    put_base64: Option<String>,
    delete: Option<String>,
    delete_base64: Option<String>,
    apply: Option<String>,
    apply_base64: Option<String>,
    get: Option<String>,
    get_base64: Option<String>,
    check: Option<String>,
    check_base64: Option<String>,
    keyspace: Option<String>,
    sort: Option<String>,
    sort_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    operation: Option<String>,
    operation_base64: Option<String>,
    question: Option<String>,
    question_base64: Option<String>,
    ttl_ms: Option<WholeNumber>,
    expires_ms: Option<WholeNumber>,
    keep_ttl: Option<bool>,
    if_absent: Option<bool>,
    if_present: Option<bool>,
    #[serde(default, deserialize_with = "null_as_empty")]
    if_revision: Option<String>,
}

/// Parses the items of a transaction from a JSON array or JSON lines. `keyspace` is that of items which name none.
///
/// # Errors
/// If the text is no such JSON, or has too many items or an invalid one.
pub fn parse(text: &[u8], keyspace: Option<&str>) -> Result<Vec<TransactItem>, Fault> {
    let (texts, count) = elements(text, ITEMS_MAX).map_err(|error| {
        Fault::invalid(format!("the transaction is neither a JSON array nor JSON lines: {error}. Nothing was done"))
    })?;
    if count > ITEMS_MAX {
        let message = format!("the transaction has {count} items, the limit is {ITEMS_MAX}. Nothing was done");
        return Err(Fault::new(Reason::TooLarge, message));
    }
    let parse = |(position, text)| {
        item(text, keyspace).map_err(|reason| Fault::invalid(format!("{reason}. Nothing was done")).of_item(position))
    };
    (0..).zip(texts).map(parse).collect()
}

fn item(text: &str, keyspace: Option<&str>) -> Result<TransactItem, String> {
    let fields: Fields = object(text)?;
    let verbs = [
        ("put", fields.put, fields.put_base64),
        ("delete", fields.delete, fields.delete_base64),
        ("apply", fields.apply, fields.apply_base64),
        ("get", fields.get, fields.get_base64),
        ("check", fields.check, fields.check_base64),
    ];
    let mut named = Vec::new();
    for (verb, text, base64) in verbs {
        named.extend(either(text, base64, verb)?.map(|key| (verb, key)));
    }
    let Ok([(verb, partition_key)]) = <[_; 1]>::try_from(named) else {
        return Err("needs one of \"put\", \"delete\", \"apply\", \"get\" and \"check\" with a key".to_owned());
    };
    let value = either(fields.value, fields.value_base64, "value")?;
    let operation = either(fields.operation, fields.operation_base64, "operation")?;
    let action = match (verb, value, operation) {
        ("put", Some(value), None) => Some(Action::Put(value)),
        ("put", ..) => return Err("\"put\" needs \"value\", and takes no \"operation\"".to_owned()),
        ("apply", None, Some(operation)) => Some(Action::Apply(operation)),
        ("apply", ..) => return Err("\"apply\" needs \"operation\", and takes no \"value\"".to_owned()),
        ("delete", None, None) => Some(Action::Delete(true)),
        ("get", None, None) => Some(Action::Get(true)),
        (_, None, None) => None,
        _ => return Err(format!("\"{verb}\" takes neither \"value\" nor \"operation\"")),
    };
    let question = either(fields.question, fields.question_base64, "question")?;
    let keyspace = fields.keyspace.or_else(|| keyspace.map(str::to_owned)).ok_or("needs \"keyspace\"")?;
    let sort_key = either(fields.sort, fields.sort_base64, "sort")?.unwrap_or_default();
    Ok(TransactItem {
        key: Some(Key { keyspace, partition_key, sort_key }),
        condition: condition(fields.if_absent, fields.if_present, fields.if_revision.as_deref())?,
        // A question reads the key through its data type, instead of the value.
        action: action.filter(|_| verb != "get" || question.is_none()),
        question,
        ttl_ms: fields.ttl_ms.map(|ms| ms.0),
        expires_ms: fields.expires_ms.map(|ms| ms.0),
        keep_ttl: fields.keep_ttl.unwrap_or_default(),
    })
}

/// Formats the answer of a committed transaction. Its `results` are null if the node no longer knows them.
#[must_use]
pub fn committed_json(results: &[TransactResult]) -> Value {
    let results = (!results.is_empty()).then(|| results.iter().map(result_json).collect::<Vec<_>>());
    json!({ "committed": true, "results": results })
}

fn result_json(TransactResult { revision, value, reply, answer, expires_ms, .. }: &TransactResult) -> Value {
    let mut fields = Map::new();
    match revision {
        0 => fields.insert("absent".to_owned(), true.into()),
        _ => fields.insert("revision".to_owned(), revision.to_string().into()),
    };
    for (name, bytes) in [("value", value), ("reply", reply), ("answer", answer)] {
        if let Some(bytes) = bytes {
            items::put(&mut fields, name, bytes);
        }
    }
    if *expires_ms > 0 {
        fields.insert("expires_ms".to_owned(), (*expires_ms).into());
    }
    fields.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_proto::v1::condition::When;

    #[test]
    fn each_kind_of_item_is_parsed() {
        let text = r#"
            {"put": "a", "sort": "s", "value": "1", "ttl_ms": 5.0, "keep_ttl": true, "if_absent": true}
            {"delete_base64": "/w==", "keyspace": "other"}
            {"apply": "c", "operation": "take 2", "question": ""}
            {"get": "d"}
            {"get": "e", "question": "size"}
            {"check": "f", "if_revision": "7"}"#;
        let items = parse(text.as_bytes(), Some("k")).unwrap();
        let actions: Vec<_> = items.iter().map(|item| item.action.clone()).collect();
        let (put, apply) = (Action::Put("1".into()), Action::Apply("take 2".into()));
        assert_eq!(actions, [Some(put), Some(Action::Delete(true)), Some(apply), Some(Action::Get(true)), None, None]);
        assert_eq!(items[0].key, Some(Key { keyspace: "k".into(), partition_key: "a".into(), sort_key: "s".into() }));
        assert_eq!((items[0].ttl_ms, items[0].keep_ttl), (Some(5), true));
        assert_eq!(items[1].key.as_ref().unwrap().keyspace, "other");
        assert_eq!((&items[2].question, &items[4].question), (&Some("".into()), &Some("size".into())));
        assert_eq!(items[5].condition.unwrap().when, Some(When::Revision(7)));
    }

    #[test]
    fn an_invalid_item_is_refused_with_its_position_and_the_reason() {
        for (line, piece) in [
            ("{}", "needs one of"),
            (r#"{"put": "a", "get": "a", "value": ""}"#, "needs one of"),
            (r#"{"put": "a"}"#, "needs \"value\""),
            (r#"{"apply": "a", "value": "add 1"}"#, "needs \"operation\""),
            (r#"{"check": "a", "value": "1"}"#, "\"check\" takes neither"),
            (r#"{"check": "a", "keyspace": "k", "if_revision": null}"#, "for an absent key"),
            (r#"{"get": "a"}"#, "needs \"keyspace\""),
            (r#"{"get": "a", "context": ""}"#, "unknown field `context`"),
        ] {
            let text = format!("[{{\"get\": \"first\", \"keyspace\": \"k\"}}, {line}]");
            let fault = parse(text.as_bytes(), None).unwrap_err();
            assert!(fault.item == Some(1) && fault.message.contains(piece), "{line}: {}", fault.message);
        }
        let many = "{\"get\": \"a\"}\n".repeat(ITEMS_MAX + 1);
        assert_eq!(parse(many.as_bytes(), Some("k")).unwrap_err().reason, Reason::TooLarge);
    }

    #[test]
    fn results_have_only_what_applies_and_are_null_if_unknown() {
        let read = TransactResult { revision: 7, value: Some(b"\xff"[..].into()), expires_ms: 9, ..Default::default() };
        let results = json!([{ "revision": "7", "value_base64": "/w==", "expires_ms": 9 }, { "absent": true }]);
        assert_eq!(committed_json(&[read, TransactResult::default()])["results"], results);
        assert_eq!(committed_json(&[]), json!({ "committed": true, "results": null }));
    }
}
