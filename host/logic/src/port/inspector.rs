//! The interface to inspectors: the plugins that validate values and filter reads.

use super::resolver::ResolverHash;
use crate::model::id::Key;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;

/// Runs inspectors. Their results decide about one request and are never stored, so owners can't diverge through them.
pub trait Inspectors: Send + Sync {
    /// Returns one finding for each row, in the order of `rows`.
    ///
    /// # Errors
    /// [`InspectError`] if the plugin refuses the argument or fails.
    fn inspect(
        &self,
        inspector: ResolverHash,
        argument: &[u8],
        rows: &[InspectedRow],
    ) -> Result<Vec<Finding>, InspectError>;
}

/// Turns a validator's findings about one row into its reason to refuse that row, if it has one.
///
/// # Errors
/// If the validator has failed. It has no argument, so the client is never at fault.
pub fn objection(findings: Result<Vec<Finding>, InspectError>) -> Result<Option<String>, InspectError> {
    match findings.map(|mut findings| findings.pop()) {
        Ok(Some(Finding::Keep)) => Ok(None),
        Ok(Some(Finding::Reject(reason))) => Ok(Some(reason)),
        Ok(Some(Finding::Replace(_)) | None) => {
            Err(InspectError::Failed("a validator must keep or reject a value".into()))
        }
        Err(InspectError::Refused(why)) => Err(InspectError::Failed(why)),
        Err(error) => Err(error),
    }
}

/// One value with its key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InspectedRow {
    pub partition_key: Bytes,
    pub sort_key: Bytes,
    pub value: Bytes,
}

impl InspectedRow {
    #[must_use]
    pub fn of(key: &Key, value: Bytes) -> Self {
        Self { partition_key: key.partition_key.clone(), sort_key: key.sort_key.clone(), value }
    }

    /// The size of the key and the value together.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.partition_key.len() + self.sort_key.len() + self.value.len()
    }
}

/// An inspector's decision about one row.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Finding {
    Keep,
    /// A validator refuses the put for this reason. A filter leaves the value out.
    Reject(String),
    /// A filter returns this value instead.
    Replace(Bytes),
}

/// Why an inspector gave no findings.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InspectError {
    /// The filter does not fit the request, for example because its argument is wrong.
    #[error("{0}")]
    Refused(String),
    /// The plugin trapped, exceeded a limit, or is not on this node.
    #[error("the validator or filter failed: {0}")]
    Failed(String),
    /// The node can't run the plugin now. A retry may succeed.
    #[error("{0}")]
    NoSpace(String),
    /// An operator has stopped the plugin with this name.
    #[error("the plugin {0} is in quarantine until `mks plugin alter {0} --release`")]
    Quarantined(String),
}
