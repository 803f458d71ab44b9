//! Debug output of plugins, for plugin authors.

use crate::runtime::activity::Activity;
use std::sync::{Arc, OnceLock};
use wasmtime::StoreContextMut;
use wasmtime::component::Linker;

/// The debug interface, which every plugin may import.
pub(crate) const DEBUG: &str = "my-key-store:author/debug@0.1.0";

static PRINTER: OnceLock<fn(&str)> = OnceLock::new();

/// Sends the debug output of all plugins in this process to `printer`. A node sets no printer.
pub fn show_prints(printer: fn(&str)) {
    // If a printer for plugin output is already set, keep that printer.
    PRINTER.get_or_init(|| printer);
}

/// Adds the `print` import to the linker. The lines go to the log of `activity`, if there is one.
pub(crate) fn link<T: 'static>(linker: &mut Linker<T>, activity: Option<Arc<Activity>>) -> wasmtime::Result<()> {
    linker.instance(DEBUG)?.func_wrap("print", move |_: StoreContextMut<'_, T>, (line,): (String,)| {
        if let Some(activity) = &activity {
            activity.record_print(&line);
        }
        if let Some(printer) = PRINTER.get() {
            printer(&line);
        }
        Ok(())
    })
}
