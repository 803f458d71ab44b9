//! Binds parameters into a built-in or installed plugin. The result is installed like an upload.

use crate::backup;
use mks_format::fault::{Fault, Reason};
use mks_logic::cluster::{Plugin, State};
use mks_logic::port::ResolverHash;
use mks_runtime::service::handle::Handle;
use mks_sandbox::parameters::{self, Parameters};
use std::collections::BTreeMap;

/// Returns the component of the plugin `base`, with `parameters` instead of its own.
pub(super) async fn bound_component(handle: &Handle, base: &str, parameters: &Parameters) -> Result<Vec<u8>, Fault> {
    let state = handle.epoch_log.watch().borrow().clone();
    let component = match handle.plugins.builtins().unbound_plugins().find(|(name, ..)| *name == base) {
        Some((.., component)) => component.into(),
        None => backup::plugin(handle, installed_base(handle, &state, base)?).await?,
    };
    parameters::bind(&component, parameters).map_err(|error| Fault::invalid(format!("{error}; nothing was installed")))
}

/// Finds an installed plugin whose code `base` names. Plugins that differ only in their parameters count as one.
fn installed_base(handle: &Handle, state: &State, base: &str) -> Result<ResolverHash, Fault> {
    let code_name = |hash: ResolverHash, plugin: &Plugin| {
        format!("{}@{}", plugin.name, plugin.unbound_version(hash).unwrap_or(&plugin.version))
    };
    let all = state.plugins.iter().map(|(hash, plugin)| (code_name(*hash, plugin), *hash, plugin));
    let fitting: BTreeMap<String, ResolverHash> = all
        .filter(|(code, _, plugin)| plugin.name == base || code == base || plugin.full_name() == base)
        .map(|(code, hash, _)| (code, hash))
        .collect();
    let problem = match Vec::from_iter(fitting.values())[..] {
        [hash] => return Ok(*hash),
        [] if handle.builtin.iter().any(|(name, ..)| name == base) => {
            return Err(Fault::invalid(format!("{base} takes no parameters; nothing was installed")));
        }
        [] => {
            let built_in: Vec<_> = handle.plugins.builtins().unbound_plugins().map(|(name, ..)| name).collect();
            format!("there is no plugin {base:?}. Install it, or use one of {}", built_in.join(", "))
        }
        _ => format!("{base:?} has several versions. Name one of {}", Vec::from_iter(fitting.into_keys()).join(", ")),
    };
    Err(Fault::new(Reason::UnknownPlugin, problem))
}
