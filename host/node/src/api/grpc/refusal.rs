//! Converts the errors of Raft proposals into errors for clients.

use crate::cluster::epoch_log::ProposeError;
use crate::format::fault::{Fault, Reason};
use mks_logic::cluster::Refusal;

impl From<Refusal> for Fault {
    fn from(refusal: Refusal) -> Self {
        let reason = match &refusal {
            Refusal::Order(_) => Reason::Forming,
            Refusal::IdTaken { .. } | Refusal::Superseded { .. } | Refusal::RolledBack { .. } | Refusal::Invalid(_) => {
                Reason::Invalid
            }
            Refusal::NodeUnknown { .. } | Refusal::Removed { .. } => Reason::UnknownNode,
            Refusal::Stale { .. } => Reason::StalePlan,
            Refusal::KeyspaceExists(_) => Reason::Exists,
            Refusal::NameHeld { .. } => Reason::NameHeld,
            Refusal::KeyspaceUnknown(_) => Reason::UnknownKeyspace,
            Refusal::PluginUnknown(_) => Reason::UnknownPlugin,
            Refusal::PluginExists { .. } => Reason::Exists,
            Refusal::PluginUsed { .. } => Reason::PluginUsed,
            Refusal::PluginNotArmed { .. } => Reason::NotArmed,
            Refusal::PluginQuarantined { .. } => Reason::Quarantined,
            Refusal::Forbidden => Reason::Forbidden,
        };
        Self::new(reason, refusal.to_string())
    }
}

impl From<ProposeError> for Fault {
    fn from(error: ProposeError) -> Self {
        let reason = match error {
            ProposeError::Refused(refusal) => return refusal.into(),
            ProposeError::NoLeader { .. } | ProposeError::Stalled(_) => Reason::NoLeader,
            ProposeError::Timeout => Reason::Unconfirmed,
        };
        Self::new(reason, error.to_string())
    }
}
