//! The warning about keys that a transaction holds for too long.

use crate::service::handle::Handle;
use crate::service::status::key_text;
use mks_format::warning::{Code, Warning};
use mks_logic::cluster::State;

/// Owners settle a transaction after a few seconds, so one that is this old can't be settled.
pub(crate) const STUCK_AFTER_US: u64 = 15_000_000;

pub(crate) fn warning(handle: &Handle, state: &State) -> Option<Warning> {
    let view = handle.view.load();
    let (key, keyspace) = view.held.iter().find_map(|key| Some((key, state.keyspaces.get(&key.keyspace)?)))?;
    let others = match view.held.len() - 1 {
        0 => String::new(),
        more => format!(", and {more} more on this node"),
    };
    let text = format!(
        "a transaction has not finished with key {} of keyspace {:?} for over {} s{others}. Requests for such a key \
         may fail until a majority of the owners of each of the transaction's keys answers",
        key_text(key),
        keyspace.name,
        STUCK_AFTER_US / 1_000_000
    );
    let steps = vec!["Start the nodes that are down, and end any loss. The owners then finish the transaction".into()];
    Some(Warning { steps, ..Code::TransactionStuck.warn(text, "mks node list") })
}
