//! Checks that after recovery at least one owner stores each acknowledged write, or a later version.
//!
//! This includes sloppy writes that reached no owner: the fallback nodes must have delivered their hints despite any
//! crashes.

use super::{Invariant, Replied, Verdict, stands};
use crate::log::PARTITION_BITS;
use crate::site::Site;
use mks_logic::model::context::Context;
use mks_logic::model::id::NodeId;
use mks_logic::model::limits::Limits;
use mks_logic::model::time::Hlc;
use mks_logic::port::Durability;
use mks_logic::protocol::answer::Answer;

#[derive(Debug, Default)]
pub(super) struct Handover {
    /// For each acknowledged write: the key index, the timestamp, the number of acknowledging owners, and the causal
    /// context.
    acked: Vec<(usize, Hlc, u8, Option<Context>)>,
}

impl Invariant for Handover {
    fn name(&self) -> &'static str {
        "handover"
    }

    fn replied(&mut self, site: &Site, replied: &Replied<'_>) -> Verdict {
        let Some(asked) = replied.asked else { return Ok(()) };
        let synced = asked.request.durability.unwrap_or(site.plan.durability) == Durability::Sync;
        if synced || !site.plan.loses_power() {
            let written = |(_, key, reply): &(usize, usize, _)| match reply {
                Ok(Answer::Written { written, acks, context, .. }) => Some((*key, *written, *acks, context.clone())),
                _ => None,
            };
            self.acked.extend(replied.parts.iter().filter_map(written));
        }
        Ok(())
    }

    fn settled(&mut self, site: &Site) -> Verdict {
        // With the short disk queues of some plans, owners may refuse a hint repeatedly.
        let busy = site.plan.limits.disk_jobs_max < Limits::default().disk_jobs_max;
        for (key, written, acks, context) in &self.acked {
            // A tombstone superseded the write and was then purged.
            if site.is_purged(*key, *written) {
                continue;
            }
            let key = &site.keys[*key];
            let engine_key = key.engine_key(PARTITION_BITS);
            let holds = |owner: &NodeId| {
                let record = site.machine(*owner).disk.record(&engine_key);
                stands(site, &record, *written, context.as_ref())
            };
            let excused = busy && *acks == 0;
            if !excused && !site.owners(key).iter().any(holds) {
                return Err(format!(
                    "no owner of {key:?} holds {written:?}, which was acknowledged, nor anything later"
                ));
            }
        }
        Ok(())
    }
}
