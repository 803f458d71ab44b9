//! Reports the ring change and the rebuilds that are in progress, and the partitions that this node is moving.

use super::AdminService;
use mks_logic::cluster::{Change, MemberState};
use mks_logic::replica::moves::{MoveDirection, Moving, Phase};
use mks_proto::v1::{MoveWay, MovesResponse, PartitionMove, TableChange};
use mks_runtime::service::status;
use mks_runtime::service::view::ChangeView;

impl AdminService {
    pub(super) fn moves(&self) -> MovesResponse {
        let state = self.state();
        let view = self.handle.view.load();
        // The members of a region get the state `Leaving` only after the last change of its removal.
        let is_region_leaving = |node| state.regions.get(state.regions.of(node)).is_some_and(|one| one.is_leaving);
        let members = state.members.iter();
        let leaving =
            members.filter(|(node, member)| member.state == MemberState::Leaving || is_region_leaving(**node));
        MovesResponse {
            node: self.handle.node.0,
            epoch: state.epoch.0,
            asked: state.requested_changes,
            settled: state.planned_changes,
            change: state.change.as_ref().map(|change| table_change(change, view.change)),
            moves: view.moves.iter().map(partition_move).collect(),
            leaving: leaving.map(|(node, _)| node.0).collect(),
            waits: status::waits(&self.handle, &state).into_iter().map(|wait| wait.text).collect(),
            keyspaces: state.pending_copies().map(|(keyspace, _)| keyspace.name.clone()).collect(),
            rebuilds: super::members::rebuilds::progress(&state),
        }
    }
}

fn table_change(change: &Change, view: Option<ChangeView>) -> TableChange {
    let left = change.waits.len() as u32;
    // The event loop's progress report can lag. Ignore the report if it describes an earlier rebalancing.
    let view = view.filter(|view| view.id == change.id);
    TableChange {
        id: change.id,
        began: change.began.0,
        partitions: change.moving,
        left,
        closing: change.closing.is_some(),
        known_ms: view.map_or(0, |view| u64::try_from(view.since.elapsed().as_millis()).unwrap_or(u64::MAX)),
        left_then: view.map_or(left, |view| view.left_then),
    }
}

fn partition_move(moving: &Moving) -> PartitionMove {
    let way = match moving.way {
        MoveDirection::In => MoveWay::In,
        MoveDirection::Out => MoveWay::Out,
    };
    PartitionMove {
        partition: moving.partition.0.into(),
        way: way.into(),
        state: moving.phase.name().into(),
        peer: if let Phase::Comparing(peer) = moving.phase { peer.0 } else { 0 },
        compared: moving.compared.into(),
        needed: moving.needed.into(),
        records: moving.records,
        bytes: moving.bytes,
        error: moving.error.map_or_else(String::new, |error| error.to_string()),
    }
}
