//! Asks the validator of a keyspace about the value that a write of a data type would leave.

use crate::model::id::Key;
use crate::port::{DataTypes, InspectError, InspectedRow, Inspectors, ResolverHash, TypeError, objection};
use bytes::Bytes;
use core::slice;

/// Fails unless `validator` accepts the whole value of `state`.
pub(super) fn validate(
    (types, data_type): (&dyn DataTypes, ResolverHash),
    (inspectors, validator): (&dyn Inspectors, ResolverHash),
    key: &Key,
    state: &Bytes,
) -> Result<(), TypeError> {
    let value = types.view(data_type, slice::from_ref(state), &Bytes::new())?;
    match objection(inspectors.inspect(validator, &[], &[InspectedRow::of(key, value)])) {
        Ok(objection) => objection.map_or(Ok(()), |reason| Err(TypeError::Invalid(reason))),
        Err(InspectError::NoSpace(why)) => Err(TypeError::NoSpace(why)),
        Err(error) => Err(TypeError::Validator(error)),
    }
}
