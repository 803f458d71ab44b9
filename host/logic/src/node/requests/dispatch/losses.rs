//! Refuses the requests whose result would hide that a partition has lost acknowledged writes.

use crate::cluster::Owners;
use crate::node::Node;
use crate::protocol::error::OpError;
use crate::protocol::operation::Operation;
use crate::protocol::reach::Reach;
use crate::protocol::request::Request;

impl Node {
    /// Rejects a request that relies on the latest value of a key in a partition with a loss. A read with R = 1 has
    /// asked for no more than one owner has, so it shows what is left.
    pub(super) fn check_loss(&self, request: &Request) -> Result<(), OpError> {
        let state = &self.view.state;
        if state.losses.open.is_empty() || request.origin.restores() {
            return Ok(());
        }
        let needs_latest = match &request.operation {
            Operation::List(listing) if listing.show.is_stored() => false,
            Operation::Get { .. } | Operation::View { .. } | Operation::List(_) => request.quorum != Some(1),
            Operation::Apply { .. } | Operation::Touch { .. } => true,
            Operation::Put { .. } => request.keeps_ttl,
            Operation::Delete { .. } | Operation::PutState { .. } | Operation::Batch { .. } => false,
            // Each step is checked as a linearizable request.
            Operation::Transaction { .. } | Operation::Step(_) => false,
            // A watcher gets a reset, and a backup leaves out the whole keyspace.
            Operation::Watch(_) | Operation::Pack(_) => false,
        };
        let is_lost = |place: &_| needs_latest && state.losses.include(*place);
        let Some(place @ (keyspace, _)) = request.operation.place(state.partition_bits).filter(is_lost) else {
            return Ok(());
        };
        // A keyspace whose quorums need not overlap, such as a cache, has never promised the latest value.
        let Owners { old, r, w: [w, _], .. } = self.view.owners(place, Reach::Own);
        if usize::from(r) + usize::from(w) <= old.len() {
            return Ok(());
        }
        Err(OpError::DataLost { keyspace: self.view.keyspace(keyspace)?.name.clone() })
    }
}
