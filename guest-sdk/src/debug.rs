//! Debug output for plugin authors.

#[cfg(all(target_arch = "wasm32", feature = "panic-text"))]
mod panic_text;

/// Prints a line in `mks plugin check`, `compare` and `bench`, and in native tests. A node keeps the last lines for
/// `mks plugin logs`.
pub fn print(line: &str) {
    #[cfg(all(target_arch = "wasm32", feature = "panic-text"))]
    crate::bindings::author::my_key_store::author::debug::print(line);
    #[cfg(not(target_arch = "wasm32"))]
    eprintln!("{line}");
    #[cfg(all(target_arch = "wasm32", not(feature = "panic-text")))]
    let _ = line;
}
