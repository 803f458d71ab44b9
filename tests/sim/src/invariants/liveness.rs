//! Checks that every request succeeds after recovery.
//!
//! The only exception is a busy owner, in plans whose disk queues are short enough for background repair to fill them.

use super::{Invariant, Replied, Verdict};
use crate::site::{Phase, Site};
use mks_logic::model::limits::Limits;
use mks_logic::protocol::error::OpError;
use mks_logic::protocol::message::Refused;

#[derive(Debug, Default)]
pub(super) struct Liveness;

fn may_be_busy(site: &Site, error: &OpError) -> bool {
    let short = site.plan.limits.disk_jobs_max < Limits::default().disk_jobs_max;
    match error {
        OpError::QuorumLost { refused, .. } | OpError::NotNamed { refused } => {
            short && *refused == Refused::Busy.to_string()
        }
        _ => false,
    }
}

impl Invariant for Liveness {
    fn name(&self) -> &'static str {
        "liveness"
    }

    fn replied(&mut self, site: &Site, replied: &Replied<'_>) -> Verdict {
        let probe = replied.asked.is_some_and(|asked| asked.client.is_none());
        match replied.reply {
            Err(error) if probe && site.phase == Phase::Liveness && !may_be_busy(site, error) => {
                Err(format!("{} fails a request: {error}", replied.node))
            }
            _ => Ok(()),
        }
    }
}
