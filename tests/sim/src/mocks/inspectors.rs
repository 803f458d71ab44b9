//! Mocks of three validators and of a filter. Each decides by the numbers in a value, so the values of every workload
//! meet their rules.

use super::plugins::MockPlugins;
use bytes::Bytes;
use mks_logic::cluster::State;
use mks_logic::model::id::KeyspaceId;
use mks_logic::port::{Finding, InspectError, InspectedRow, Inspectors, ResolverHash};

/// The first validator refuses the multiples of 4, and the second one those of 5.
pub(crate) const VALIDATORS: [ResolverHash; 2] = [ResolverHash([0x14; 32]), ResolverHash([0x15; 32])];
/// The validator of documents. It judges a whole list, so no single operation tells whether it passes.
pub(crate) const SCHEMA_PLUGIN: ResolverHash = ResolverHash([0x16; 32]);
/// The filter, which is built into every node. Its argument is the divisor of [`filtered`], in one byte.
pub(crate) const FILTER_PLUGIN: ResolverHash = ResolverHash([0x20; 32]);
/// The filter sets this bit in the numbers that it replaces. No client writes such a number.
pub(crate) const REPLACED: u64 = 1 << 63;

fn accepts(validator: ResolverHash, number: u64) -> bool {
    !number.is_multiple_of(if validator == VALIDATORS[0] { 4 } else { 5 })
}

/// Whether [`SCHEMA_PLUGIN`] accepts a document with these numbers.
pub(crate) fn is_valid_document(numbers: impl Iterator<Item = u64>) -> bool {
    numbers.sum::<u64>() % 4 != 0
}

/// Whether no validator refuses `number`.
pub(crate) fn is_always_valid(number: u64) -> bool {
    VALIDATORS.into_iter().all(|validator| accepts(validator, number))
}

/// Whether a node with this `state` must let a client put `number`.
pub(crate) fn is_valid(state: &State, keyspace: KeyspaceId, number: u64) -> bool {
    state.validators.get(&keyspace).is_none_or(|validator| accepts(*validator, number))
}

/// What the filter shows of `number`. It leaves out the multiples of `divisor`, and replaces some of the others.
pub(crate) fn filtered(divisor: u8, number: u64) -> Option<u64> {
    let mark = if number % 4 == 1 { REPLACED } else { 0 };
    (!number.is_multiple_of(divisor.into())).then_some(number | mark)
}

fn numbers(value: &[u8]) -> impl Iterator<Item = u64> {
    value.as_chunks().0.iter().copied().map(u64::from_be_bytes)
}

/// Filters each number of a value. A value of which nothing is left is rejected.
pub(crate) fn filter(divisor: u8, value: &[u8]) -> Finding {
    let shown: Bytes =
        numbers(value).filter_map(|number| filtered(divisor, number)).flat_map(u64::to_be_bytes).collect();
    if shown.is_empty() {
        Finding::Reject("no number is left".into())
    } else if shown == value {
        Finding::Keep
    } else {
        Finding::Replace(shown)
    }
}

fn validate(validator: ResolverHash, value: &[u8]) -> Finding {
    if validator == SCHEMA_PLUGIN {
        return if is_valid_document(numbers(value)) { Finding::Keep } else { Finding::Reject("wrong sum".into()) };
    }
    let invalid = numbers(value).find(|number| !accepts(validator, *number));
    invalid.map_or(Finding::Keep, |number| Finding::Reject(format!("{number} is invalid")))
}

impl Inspectors for MockPlugins {
    fn inspect(
        &self,
        inspector: ResolverHash,
        argument: &[u8],
        rows: &[InspectedRow],
    ) -> Result<Vec<Finding>, InspectError> {
        let values = rows.iter().map(|row| &row.value);
        match argument {
            _ if matches!(self, Self::Trap | Self::Budget) => Err(InspectError::Failed("injected fault".into())),
            [] if VALIDATORS.contains(&inspector) || inspector == SCHEMA_PLUGIN => {
                Ok(values.map(|value| validate(inspector, value)).collect())
            }
            [divisor] if inspector == FILTER_PLUGIN => Ok(values.map(|value| filter(*divisor, value)).collect()),
            _ => Err(InspectError::Refused("the argument does not fit the inspector".into())),
        }
    }
}
