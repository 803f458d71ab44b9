//! Warnings about the data that dead members and damaged stores have taken along.

pub(super) mod copies;

use mks_format::warning::{Code, Warning};
use mks_logic::cluster::{Copies, Keyspace, Loss, State};
use mks_logic::model::id::NodeId;

pub(super) fn warnings(state: &State) -> impl Iterator<Item = Warning> {
    state.losses.open.iter().filter_map(|(id, loss)| Some(lost(state, state.keyspaces.get(id)?, loss)))
}

fn lost(state: &State, keyspace: &Keyspace, Loss { partitions, nodes, .. }: &Loss) -> Warning {
    let name = &keyspace.name;
    let cause = match Vec::from_iter(nodes.iter().map(NodeId::to_string)).join(", ") {
        owners if owners.is_empty() => "their owners were declared dead".to_owned(),
        owners => {
            format!(
                "enough owners to form a write quorum had a damaged or empty disk ({owners}). These nodes keep their \
                 damaged stores, if any"
            )
        }
    };
    let requests = match keyspace.copies() {
        _ if keyspace.is_linearizable() => "requests fail in those partitions",
        Copies { n, r, w } if r + w <= n => "requests still succeed, because R + W is at most N",
        _ => "quorum reads and operations fail in those partitions",
    };
    let text = format!(
        "keyspace {name:?} may have lost acknowledged writes and deletes in {} of {} partitions: {cause}. Backups leave \
         the keyspace out, and {requests}",
        partitions.len(),
        state.partitions().count()
    );
    let steps = vec![
        format!("Restore the missing keys: mks restore --at now --from REPOSITORY --keyspace {name} --missing"),
        format!("Or continue with the remaining data: mks keyspace accept-loss {name}"),
    ];
    Warning { steps, ..Code::DataLost.warn(text, "mks epoch") }
}
