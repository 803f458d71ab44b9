//! The reasons for which a node does not rebuild its store, or not yet.

use mks_epoch_log::ProposeError;
use mks_logic::cluster::{REBUILD_LEVEL, State};
use mks_logic::model::id::NodeId;
use mks_os::clock::wall_ms;
use mks_store::rebuild::{Order, check_space};
use mks_store::{Engine, OpenError, Options};
use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::path::Path;

/// The file in the data directory that lists the automatic rebuilds since the last requested one: on each line the Unix
/// time in milliseconds, and the damage.
const HISTORY: &str = "rebuilds";
/// A disk that is damaged more often than this in [`PERIOD_DAYS`] needs a person.
const AUTOMATIC_MAX: usize = 2;
const PERIOD_DAYS: u64 = 7;

#[derive(Debug, thiserror::Error)]
pub(super) enum Brake {
    #[error("The node can't be rebuilt, because the `memory` engine has no files. Replace the node")]
    InMemory,
    #[error(
        "The node can't rebuild itself, because it can't tell from its data directory which cluster it belongs to. Run \
         `mks storage rebuild` on its machine, and start it again"
    )]
    UnknownCluster,
    #[error(
        "The node can't be rebuilt before the cluster has feature level {REBUILD_LEVEL}. Upgrade all nodes, or replace \
         this one (mks node replace)"
    )]
    OldLevel,
    #[error(
        "No other node has its data. To continue with the readable records, stop the node, run `mks storage rebuild` \
         as its user, and start it again. Or restore a backup"
    )]
    Alone,
    #[error(
        "The node has rebuilt itself {AUTOMATIC_MAX} times in {PERIOD_DAYS} days, so its disk is probably failing. \
         Check the disk, and replace it if it is faulty. In either case, then run `mks node rebuild {}`",
        .0.0
    )]
    Repeated(NodeId),
    #[error(
        "The rebuild waits for disk space: {0}. Free some space, or give the node an empty disk and run `mks node rebuild`"
    )]
    NoSpace(OpenError),
    #[error("The file that requests the rebuild can't be written: {0}. Check the disk")]
    Unwritable(io::Error),
    #[error("The rebuild waits for {down}, which does not answer. `mks node rebuild {}` starts the rebuild without \
             waiting", .node.0)]
    MemberDown { node: NodeId, down: NodeId },
    #[error("The rebuild waits until {0} has finished its own rebuild")]
    OtherRebuild(NodeId),
    #[error("The rebuild waits for the epoch log: {0}")]
    NoTurn(ProposeError),
}

/// Checks what this node can know by itself. `state` is the latest cluster state that it has.
pub(super) fn check(
    node: NodeId,
    data_dir: &Path,
    store: &Options,
    state: Option<&State>,
    order: &Order,
) -> Result<(), Brake> {
    if store.engine == Engine::Memory {
        return Err(Brake::InMemory);
    }
    if !order.is_requested {
        let state = state.ok_or(Brake::UnknownCluster)?;
        if state.level < REBUILD_LEVEL {
            return Err(Brake::OldLevel);
        }
        if !state.members.keys().any(|other| *other != node && state.has_living(*other)) {
            return Err(Brake::Alone);
        }
        let history = fs::read_to_string(data_dir.join(HISTORY)).unwrap_or_default();
        let times = history.lines().filter_map(|line| line.split(' ').next()?.parse::<u64>().ok());
        let since_ms = wall_ms().saturating_sub(PERIOD_DAYS * 24 * 3_600_000);
        if times.filter(|at_ms| *at_ms >= since_ms).count() >= AUTOMATIC_MAX {
            return Err(Brake::Repeated(node));
        }
    }
    check_space(store).map_err(Brake::NoSpace)
}

/// Adds an automatic rebuild to the history. A requested one clears it, because a person has seen the disk.
pub(super) fn record(data_dir: &Path, order: &Order) -> io::Result<()> {
    let mut file = OpenOptions::new().create(true).append(true).open(data_dir.join(HISTORY))?;
    match order.is_requested {
        true => file.set_len(0)?,
        false => writeln!(file, "{} {}", wall_ms(), order.reason.replace('\n', " "))?,
    }
    file.sync_all()
}
