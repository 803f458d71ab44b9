//! Implements the `siblings` import, through which a resolver reads the key and values of one conflict.

use super::bindings::resolver::siblings::Host;
use super::engine::HostState;
use super::values::Siblings;

impl HostState {
    fn current_siblings(&mut self) -> wasmtime::Result<&mut Siblings> {
        self.siblings.as_mut().ok_or_else(|| {
            wasmtime::format_err!(
                "it reads values outside of `by-value`. To get a call of `by-value`, return 0xffffffff"
            )
        })
    }
}

impl Host for HostState {
    fn key(&mut self) -> wasmtime::Result<Vec<u8>> {
        let siblings = self.current_siblings()?;
        let key = siblings.values.key.clone();
        siblings.metered_copy(&key)
    }

    fn value(&mut self, row: u32) -> wasmtime::Result<Vec<u8>> {
        let siblings = self.current_siblings()?;
        let value = siblings.row(row)?;
        siblings.metered_copy(&value)
    }

    fn read(&mut self, row: u32, offset: u32, max_len: u32) -> wasmtime::Result<Vec<u8>> {
        let siblings = self.current_siblings()?;
        let value = siblings.row(row)?;
        let start = value.len().min(offset as usize);
        let end = value.len().min(start.saturating_add(max_len as usize));
        siblings.metered_copy(&value.slice(start..end))
    }
}
