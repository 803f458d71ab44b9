//! Tries a validator or a filter on sample values, and measures its calls. An inspector has no laws to check.

use crate::ui::failure::Failure;
use crate::ui::output::{Output, progress, remark};
use crate::ui::terminal::excerpt;
use crate::ui::units::counted;
use anyhow::anyhow;
use bytes::Bytes;
use mks_format::items;
use mks_logic::port::{Finding, InspectError, InspectedRow, objection};
use mks_sandbox::Inspector;
use mks_sandbox::check::CallStat;
use serde_json::{Map, Value, json};
use std::time::{Duration, Instant};

/// The most rows in a call that is like a filter's.
const BATCH_ROWS_MAX: usize = 100;
/// Such a call gets no further row once it has this many bytes.
const BATCH_BYTES: usize = 1 << 20;
/// The value of the measured rows, if the author gives none.
const DEFAULT_VALUE: &[u8] = br#"{"id":1,"state":"open"}"#;

/// What an inspector has decided about each sample value.
pub(super) struct Findings {
    each: Vec<Tried>,
    /// Why the plugin fails the check.
    pub(super) fault: Option<String>,
}

struct Tried {
    /// The beginning of the value.
    shown: String,
    finding: Result<Finding, InspectError>,
}

impl Findings {
    /// Passes each value alone, as for a put. Then passes the first ones together, as for a read.
    pub(super) fn of(inspector: &Inspector, argument: &[u8], values: &[Vec<u8>]) -> Result<Self, Failure> {
        check_argument(inspector, argument)?;
        let rows = rows(values);
        let bar = progress("inspecting", Some(rows.len() as u64));
        let try_alone = |row: &InspectedRow| {
            bar.inc(1);
            // The sandbox has checked that there is one finding for each row.
            let finding = inspector.inspect(argument, std::slice::from_ref(row)).map(|mut one| one.remove(0));
            Tried { shown: excerpt(&row.value), finding }
        };
        let each: Vec<Tried> = rows.iter().map(try_alone).collect();
        bar.finish_and_clear();
        if argument.is_empty() && each.iter().any(|tried| matches!(tried.finding, Ok(Finding::Replace(_)))) {
            remark(
                "warning: the plugin replaces a value although it was given no argument. As a validator, it would fail \
                 that put",
            );
        }
        let fault = match each.iter().position(|tried| tried.finding.is_err()) {
            Some(at) => Some(format!("the plugin fails on value {}", at + 1)),
            None => batch_fault(inspector, argument, &batch(rows.iter()), &each),
        };
        Ok(Self { each, fault })
    }

    pub(super) fn json(&self) -> Value {
        let finding_json = |tried: &Tried| match &tried.finding {
            Ok(Finding::Keep) => json!({ "finding": "keep" }),
            Ok(Finding::Reject(reason)) => json!({ "finding": "reject", "reason": reason }),
            Ok(Finding::Replace(value)) => {
                let mut fields = Map::from_iter([("finding".to_owned(), json!("replace"))]);
                items::put(&mut fields, "value", value);
                Value::Object(fields)
            }
            Err(error) => json!({ "finding": "failure", "reason": error.to_string() }),
        };
        self.each.iter().map(finding_json).collect()
    }

    pub(super) fn text(&self) -> String {
        let lines = |(at, Tried { shown, finding }): (usize, &Tried)| {
            let said = match finding {
                Ok(Finding::Keep) => "keep".to_owned(),
                Ok(Finding::Reject(reason)) => format!("reject: {reason}"),
                Ok(Finding::Replace(value)) => format!("replace: {}", excerpt(value)),
                Err(error) => format!("FAILED: {error}"),
            };
            format!("value {:<3} {shown}\n{:<9} => {said}\n", at + 1, "")
        };
        self.each.iter().enumerate().map(lines).collect()
    }
}

/// Lists the values that a built-in validator refuses, and fails if there are any.
pub(super) fn try_validator(validator: &Inspector, values: &[Vec<u8>], output: &Output) -> Result<(), Failure> {
    let findings = Findings::of(validator, &[], values)?;
    let refusal = |(at, Tried { shown, finding }): (usize, &Tried)| {
        let reason = objection(finding.clone().map(|one| vec![one])).unwrap_or_else(|error| Some(error.to_string()));
        reason.map(|reason| format!("value {}: {shown}\n  {reason}\n", at + 1))
    };
    let refusals: Vec<String> = findings.each.iter().enumerate().filter_map(refusal).collect();
    let json = json!({ "values": values.len(), "refused": refusals.len(), "findings": findings.json() });
    output.result(&json, |_| match values.len() {
        0 => "the parameters are valid; add --values PATH to try values".to_owned(),
        all => format!("{}{} of {} refused", refusals.concat(), refusals.len(), counted(all as u64, "value")),
    })?;
    if refusals.is_empty() { Ok(()) } else { Err(Failure::Exited(1)) }
}

/// Fails if the inspector refuses its argument, or fails without any row.
pub(super) fn check_argument(inspector: &Inspector, argument: &[u8]) -> Result<(), Failure> {
    match inspector.inspect(argument, &[]) {
        Ok(_) => Ok(()),
        Err(error @ InspectError::Refused(_)) if argument.is_empty() => {
            Err(anyhow!("{error}. So it can't be a validator; to try it as a filter, add --argument TEXT").into())
        }
        Err(error) => Err(anyhow!("{error}").into()),
    }
}

/// Says how one call with all `rows` differs from the calls in which each row was `alone`.
fn batch_fault(inspector: &Inspector, argument: &[u8], rows: &[InspectedRow], alone: &[Tried]) -> Option<String> {
    let together = match inspector.inspect(argument, rows) {
        Ok(together) => together,
        Err(error) => return Some(format!("with the first {} values in one call, {error}", rows.len())),
    };
    let differs = |(finding, tried): (&Finding, &Tried)| tried.finding.as_ref() != Ok(finding);
    let number = together.iter().zip(alone).position(differs)? + 1;
    Some(format!(
        "value {number} gets a different result in a call with other rows; the plugin must judge each row on its own"
    ))
}

/// Measures a validator's call and a filter's, each for about the duration `each`.
pub(super) fn measure(
    inspector: &Inspector,
    argument: &[u8],
    values: &[Vec<u8>],
    each: Duration,
) -> Result<Vec<CallStat>, InspectError> {
    const CALLS_MIN: usize = 11;
    let rows = if values.is_empty() { rows(&[DEFAULT_VALUE.to_vec()]) } else { rows(values) };
    // The median time for one row, if the calls take turns through `rows`.
    let median_ns = |rows: &[InspectedRow], rows_per_call: usize| -> Result<u64, InspectError> {
        let begin = Instant::now();
        let mut times = Vec::new();
        for passed in rows.chunks(rows_per_call).cycle() {
            let start = Instant::now();
            inspector.inspect(argument, passed)?;
            times.push(start.elapsed().as_nanos() / passed.len() as u128);
            if times.len() >= CALLS_MIN && begin.elapsed() >= each {
                break;
            }
        }
        times.sort_unstable();
        Ok(u64::try_from(times[times.len() / 2]).unwrap_or(u64::MAX))
    };
    let many = batch(rows.iter().cycle());
    Ok(vec![
        CallStat { call: "one row", median_ns: median_ns(&rows, 1)? },
        CallStat { call: "each of up to 100 rows", median_ns: median_ns(&many, many.len())? },
    ])
}

/// The partition key of each row is the number of its value.
fn rows(values: &[Vec<u8>]) -> Vec<InspectedRow> {
    let row = |(at, value): (usize, &Vec<u8>)| InspectedRow {
        partition_key: (at + 1).to_string().into(),
        sort_key: Bytes::new(),
        value: Bytes::copy_from_slice(value),
    };
    values.iter().enumerate().map(row).collect()
}

/// The first rows, up to the limits of one call.
fn batch<'a>(rows: impl Iterator<Item = &'a InspectedRow>) -> Vec<InspectedRow> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    for row in rows.take(BATCH_ROWS_MAX) {
        batch.push(row.clone());
        bytes += row.bytes();
        if bytes >= BATCH_BYTES {
            break;
        }
    }
    batch
}
