//! Applies a client's filter to the merged keys of a page.
//!
//! A filter never runs on the page of a single owner. There, a stale version that matches would hide a newer one that
//! does not.

use super::{Found, ListOp};
use crate::model::version::{Version, value_digest};
use crate::port::{Finding, InspectError, InspectedRow};
use crate::protocol::error::OpError;
use crate::protocol::page::{Filter, Listed};
use alloc::sync::Arc;
use alloc::vec::Vec;

const STATES_REPLACED: &str = "the filter changes values, but the states of a data type can only be read unchanged";

impl Found {
    /// What the filter gets of this key: one row for each sibling, and none for a deleted key.
    pub fn rows(&self) -> impl Iterator<Item = InspectedRow> {
        let Listed { key, versions, .. } = &self.listed;
        let versions = if self.view.is_some() { &[] } else { &versions[..] };
        let siblings = versions.iter().filter_map(|version| version.value.clone());
        self.view.clone().into_iter().chain(siblings).map(|value| InspectedRow::of(key, value))
    }
}

impl ListOp {
    /// Gives the read a filter.
    #[must_use]
    pub fn filtering(self, filter: Option<Arc<Filter>>) -> Self {
        Self { filter, ..self }
    }

    #[must_use]
    pub fn filter(&self) -> Option<&Filter> {
        self.filter.as_deref()
    }

    /// Whether no keys have been added to the page yet.
    #[must_use]
    pub const fn is_first_round(&self) -> bool {
        self.rounds == 0
    }

    /// Returns the keys that the client gets. `findings` has one entry for each of their [`Found::rows`].
    ///
    /// # Errors
    /// If the filter has replaced a value, but the client has asked for states.
    pub fn filtered(&self, found: Vec<Found>, findings: Vec<Finding>) -> Result<Vec<Found>, OpError> {
        let mut findings = findings.into_iter();
        let mut kept = Vec::new();
        for mut one in found {
            let listed = &mut one.listed;
            let latest = listed.versions.iter().filter(|version| !version.is_tombstone()).max_by_key(|v| v.timestamp());
            let Some(tombstone) = latest.map(|latest| Version { value: None, ..latest.clone() }) else {
                kept.push(one);
                continue;
            };
            let stays = match one.view.take().map(|_| findings.next()) {
                None => filter_siblings(listed, &mut findings),
                Some(Some(Finding::Replace(_))) if self.listing.show.has_values() => {
                    return Err(OpError::Inspector { error: InspectError::Refused(STATES_REPLACED.into()) });
                }
                Some(finding) => matches!(finding, Some(Finding::Keep | Finding::Replace(_))),
            };
            if !stays && !self.shows_deletes() {
                continue;
            }
            if !stays {
                // The watcher may hold an earlier value of the key, which did match.
                listed.versions = alloc::vec![tombstone];
                listed.is_excluded = true;
            }
            kept.push(one);
        }
        Ok(kept)
    }
}

/// Keeps or replaces each sibling as its finding says. Returns whether one is left.
///
/// A changed key loses its context. A write with it would supersede what the client has not seen.
fn filter_siblings(listed: &mut Listed, findings: &mut impl Iterator<Item = Finding>) -> bool {
    let Listed { versions, context, .. } = listed;
    versions.retain(|version| !version.is_tombstone());
    versions.retain_mut(|version| {
        let finding = findings.next();
        if finding != Some(Finding::Keep) {
            *context = None;
        }
        match finding {
            Some(Finding::Keep) => true,
            Some(Finding::Replace(value)) => {
                version.digest = value_digest(Some(&value));
                version.value = Some(value);
                true
            }
            Some(Finding::Reject(_)) | None => false,
        }
    });
    !versions.is_empty()
}
