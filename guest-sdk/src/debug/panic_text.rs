//! Makes a plugin's panic message available to the host, although a plugin has no stderr. A panic hook leaves the
//! message in the plugin's memory. After the trap, the host searches that memory for the message.

use std::panic;

/// Installs the panic hook before the first exported function of a plugin instance runs.
#[used]
#[unsafe(link_section = ".init_array")]
static INSTALL_HOOK: extern "C" fn() = install_hook;

extern "C" fn install_hook() {
    panic::set_hook(Box::new(|info| {
        // Leak the panic message, so that the host can find it in the plugin's memory. The leak is harmless, because
        // the panic ends this plugin instance.
        core::mem::forget(format!("\u{1}mks-panic\u{2}{info}\u{3}"));
    }));
}
