//! Warnings about the disk and the store.

mod ceilings;
pub(super) mod rebuilds;

use crate::service::handle::Handle;
use crate::service::view::ScrubView;
use mks_format::warning::{Code, SHOW_LOG, Warning, quoted};
use mks_logic::port::{DiskSpace, ShadowState, ShadowStats};

pub(super) fn warnings(handle: &Handle) -> Vec<Warning> {
    let store = handle.store_stats();
    let me = handle.node;
    let unreadable =
        |why| format!("the disk of this node returns corrupt data: a read has failed with {why}. Check the disk");
    let corrupt = corruption(&handle.view.load().scrub).or_else(|| store.damage.as_ref().map(unreadable));
    let healed = |why| format!("the store of this node was damaged, so the node has rebuilt it: {why}. Check the disk");
    let corrupt = corrupt.or_else(|| handle.lifecycle.rebuilt_after.load_full().map(healed));
    let corrupt = corrupt.map(|text| Code::DiskCorrupt.warn_on(me, text, "dmesg -l err"));
    let shadow = store.shadow.as_ref().and_then(shadow).map(|text| Code::ShadowEngine.warn_on(me, text, SHOW_LOG));
    [corrupt, store.disk.and_then(|disk| space(handle, disk)), shadow]
        .into_iter()
        .flatten()
        .chain(ceilings::warnings(handle, &store))
        .collect()
}

fn space(handle: &Handle, DiskSpace { free_bytes, reserve_bytes }: DiskSpace) -> Option<Warning> {
    let (code, state) = if free_bytes < reserve_bytes {
        (Code::DiskFull, "less than storage.reserve_bytes is free, so the node refuses writes other than deletes")
    } else if free_bytes < 2 * reserve_bytes {
        (Code::DiskLow, "less than twice storage.reserve_bytes is free. Below the reserve, the node refuses writes")
    } else {
        return None;
    };
    let text = format!(
        "the disk of this node is almost full: {state}. Run `mks storage compact`, delete keys, drop a keyspace, use a \
         larger disk, or move data to other nodes"
    );
    Some(code.warn_on(handle.node, text, format!("df -h {}", quoted(&handle.site.data_dir.to_string_lossy()))))
}

/// Warns if the shadow engine has stopped or its data differs from the real store. The node
/// does not depend on the shadow engine.
fn shadow(stats: &ShadowStats) -> Option<String> {
    let ShadowStats { engine, state, reason, differing, .. } = stats;
    if *differing > 0 {
        return Some(format!(
            "the shadow engine {engine} differs from the store in {differing} of {} compared entries. The log names \
             the first difference",
            stats.compared
        ));
    }
    let what = match state {
        ShadowState::Behind => "was too slow and has stopped",
        ShadowState::Failed => "has failed",
        _ => return None,
    };
    Some(format!("the shadow engine {engine} {what}: {reason}. The node will fill a new shadow at its next start"))
}

/// The warning about silent disk corruption found since the node started. It remains until the node restarts.
fn corruption(scrub: &ScrubView) -> Option<String> {
    let stats = scrub.stats;
    let faults = stats.damaged + stats.altered + stats.unreadable;
    let waiting = match stats.waiting {
        0 => String::new(),
        waiting => format!(", {waiting} wait for another owner"),
    };
    (faults > 0).then(|| {
        format!(
            "the disk of this node returns corrupt data: since it started, the node has found {} damaged records ({} \
             repaired{waiting}), {} altered and {} unreadable buckets. Check the disk",
            stats.damaged, stats.restored, stats.altered, stats.unreadable
        )
    })
}
