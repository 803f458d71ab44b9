//! Finds the plugin that the filter of a range, a scan or a watch names.

use super::{Checker, size};
use mks_format::fault::{Fault, Reason};
use mks_format::filter::{DEFAULT_FILTER, REFUSED_BY};
use mks_logic::port::ResolverHash;
use mks_logic::protocol::page::{ARGUMENT_BYTES_MAX, Filter};
use mks_proto::v1;
use mks_sandbox::builtin_filter_id;
use std::sync::Arc;

impl Checker<'_> {
    pub(super) fn filter(self, filter: Option<v1::Filter>) -> Result<Option<Arc<Filter>>, Fault> {
        let Some(v1::Filter { plugin, argument }) = filter else { return Ok(None) };
        size("the argument of the filter", argument.len(), ARGUMENT_BYTES_MAX)?;
        if let Some(validator) = plugin.strip_prefix(REFUSED_BY) {
            if !argument.is_empty() {
                return Err(Fault::invalid("a validator takes no argument; nothing was read. Leave it out"));
            }
            return Ok(Some(Arc::new(Filter {
                plugin: self.installed_filter(validator)?,
                argument,
                shows_refused: true,
            })));
        }
        let name = if plugin.is_empty() { DEFAULT_FILTER } else { &plugin };
        let plugin = if name == DEFAULT_FILTER { builtin_filter_id(name) } else { self.installed_filter(name)? };
        Ok(Some(Arc::new(Filter { plugin, argument, shows_refused: false })))
    }

    fn installed_filter(self, name: &str) -> Result<ResolverHash, Fault> {
        if let Some((hash, plugin)) = self.state.filter(name) {
            self.state.check_usable(plugin)?;
            return Ok(hash);
        }
        let name: String = name.chars().take(128).collect();
        let message = format!(
            "{name:?} is not an installed filter; nothing was read. Use {DEFAULT_FILTER}, or the name@version of an \
             inspector in `mks plugin list`"
        );
        Err(Fault::new(Reason::UnknownPlugin, message))
    }
}
