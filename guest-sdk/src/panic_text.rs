//! Installs a panic hook that leaves the panic message in linear memory. The host scans the memory for the message
//! after a trap, because a plugin has no stderr.

use std::panic;

/// Installs the panic hook before the first exported function of a plugin instance runs.
#[used]
#[unsafe(link_section = ".init_array")]
static INSTALL_HOOK: extern "C" fn() = install_hook;

extern "C" fn install_hook() {
    panic::set_hook(Box::new(|info| {
        // Leak the message so that the host can find it. The panic ends this plugin instance anyway.
        core::mem::forget(format!("\u{1}mks-panic\u{2}{info}\u{3}"));
    }));
}
