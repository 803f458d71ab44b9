//! The file in a plugin's directory with which the plugin declares what its keyspaces need.

use anyhow::{Context as _, Result, ensure};
use mks_logic::port::Role;
use serde::Deserialize;
use std::io::ErrorKind;
use std::path::Path;

pub(in crate::plugin) const FILE: &str = "mks-plugin.toml";
/// The file of a new data type.
pub(in crate::plugin) const TEMPLATE: &str = include_str!("../../../templates/mks-plugin.toml.txt");

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(in crate::plugin) struct Defaults {
    deletes: Option<Deletes>,
    linearizable: bool,
}

#[derive(PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Deletes {
    Erase,
    Resolve,
}

impl Defaults {
    /// Reads the file in `directory`. Without the file, a plugin declares nothing.
    pub(in crate::plugin) fn read(directory: &Path) -> Result<Self> {
        let file = directory.join(FILE);
        let failure = || format!("can't read {}, so nothing was built", file.display());
        let text = match mks_format::text::read(&file) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Self::default()),
            text => text.with_context(failure)?,
        };
        let defaults: Self = toml::from_str(&text).with_context(failure)?;
        ensure!(
            defaults.deletes != Some(Deletes::Resolve),
            "{FILE} sets `deletes`, but deletes erase unless a keyspace says otherwise. Nothing was built; remove the \
             line, and create the keyspace with `--deletes resolve`"
        );
        Ok(defaults)
    }

    /// Records the declarations in a component.
    pub(in crate::plugin) fn declare(&self, component: &mut Vec<u8>) {
        if self.linearizable {
            mks_sandbox::declare_order(component);
        }
    }

    /// Refuses a declaration that nodes would ignore in this kind of plugin.
    pub(in crate::plugin) fn check_fits(&self, kind: &str) -> Result<()> {
        ensure!(
            !self.linearizable || kind == Role::DataType.name(),
            "{FILE} sets `linearizable`, but only a data type can need that. Nothing was built; remove the line"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a component that is built with this file declares an order. `None` if the file is refused.
    fn declared(text: Option<&str>) -> Option<bool> {
        let home = tempfile::tempdir().unwrap();
        text.inspect(|text| std::fs::write(home.path().join(FILE), text).unwrap());
        let mut component = b"\0asm\x0d\0\x01\0".to_vec();
        Defaults::read(home.path()).ok()?.declare(&mut component);
        Some(mks_sandbox::declares_order(&component))
    }

    #[test]
    fn only_a_file_that_says_so_declares_something_and_a_misspelling_is_an_error() {
        let of = |text| declared(Some(text));
        assert_eq!(declared(None), Some(false));
        assert_eq!(["", TEMPLATE, "\u{feff}deletes = 'erase'\r\n"].map(of), [Some(false); 3]);
        assert_eq!(of(include_str!("../../../../../plugins/stock/mks-plugin.toml")), Some(true));
        assert_eq!(["deletes = 'resolve'", "deletes = 'erased'", "linearisable = true"].map(of), [None; 3]);
    }

    #[test]
    fn only_a_data_type_can_need_an_order() {
        let defaults = Defaults { linearizable: true, ..Defaults::default() };
        assert_eq!(
            [Role::DataType, Role::Resolver].map(|role| defaults.check_fits(role.name()).is_ok()),
            [true, false]
        );
    }
}
