//! The texts and remedies of `DISK_STALLED` and `NODE_SLOW`.

use crate::service::view::{SlowCause, Slowness};
use mks_format::warning::{Code, Warning};
use mks_logic::model::id::NodeId;

/// All nodes use the same words, so that `mks doctor` merges their warnings.
pub(super) fn disk_stalled(node: NodeId) -> Warning {
    let text = format!(
        "the disk of {node} is stalled: its commits or reads take more than a second, or don't return. Requests go \
         to the other owners, and those that need {node} may time out. Check the disk"
    );
    let steps = vec![
        "If the disks of all nodes are stalled: write less, or add nodes".to_owned(),
        format!("If the disk is broken: stop {node}, and `mks doctor` shows how to replace it"),
    ];
    Warning { steps, ..Code::DiskStalled.warn_on(node, text, "dmesg -l err,warn") }
}

pub(super) fn node_slow(node: NodeId, Slowness { cause, delay_us, usual_us }: Slowness) -> Warning {
    let (finding, remedy, command) = match cause {
        SlowCause::Paused => (
            "its process is often paused. Its round trips take up to",
            "Check its CPU limit, other programs on its machine, and swapping",
            "vmstat 1 5",
        ),
        SlowCause::Far => (
            "it is far from all other nodes, or its link is saturated. Its round trips take at least",
            "Check its network. If it is at a separate site, give it its own zone with `mks node zone`",
            "ss -ti state established",
        ),
        SlowCause::Lossy => (
            "its link loses or queues packets. Its round trips take up to",
            "Check its network for errors and other traffic",
            "ss -ti state established",
        ),
        SlowCause::Disk => (
            "its disk responds slowly. Its commits or reads take up to",
            "Check the disk, its I/O limits, and other programs that use it",
            "iostat -x 1 5",
        ),
    };
    let [delay_ms, usual_ms] = [delay_us, usual_us].map(|us| us.div_ceil(1_000));
    let text = format!(
        "{node} is slow: {finding} {delay_ms} ms, and those of other nodes {usual_ms} ms. Requests avoid it where \
         they can. {remedy}"
    );
    Code::NodeSlow.warn_on(node, text, command)
}
