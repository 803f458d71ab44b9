//! The warning about a process that uses more memory than its limit.

use crate::format::warning::{Code, Warning};
use crate::observe::metrics::resident_bytes;
use crate::service::handle::Handle;

pub(super) fn warning(handle: &Handle) -> Option<Warning> {
    let limit = handle.site.memory_bytes_max?;
    let resident = resident_bytes();
    (resident > limit).then(|| {
        let text = format!(
            "this node uses {} MiB of memory, more than its limit of {} MiB. Plugins, many keyspaces or many \
             connections can cause that. Raise node.memory_bytes_max or the limit of its container, or lower \
             storage.memory_bytes",
            resident >> 20,
            limit >> 20
        );
        Code::MemoryOverLimit.warn(text, "mks plugin list")
    })
}
