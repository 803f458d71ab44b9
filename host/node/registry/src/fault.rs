//! Converts the errors of an upload into errors for clients.

use crate::registry::PluginError;
use mks_format::fault::{Fault, Reason};
use mks_sandbox::SandboxError;

/// The size limit of an error message, which gRPC sends in the response headers.
const MESSAGE_BYTES_MAX: usize = 3 << 10;

impl From<PluginError> for Fault {
    fn from(error: PluginError) -> Self {
        let reason = match &error {
            PluginError::Sandbox(SandboxError::NoSpace { .. }) | PluginError::NoSpace { .. } => Reason::Busy,
            PluginError::Sandbox(_) | PluginError::Samples(_) | PluginError::Kind { .. } => Reason::BadPlugin,
            PluginError::Builtin(_) | PluginError::BuiltinElsewhere => Reason::Exists,
            PluginError::Lawless { .. } => Reason::Lawless,
            PluginError::Disk(_) | PluginError::Panicked => Reason::Internal,
        };
        let mut message = error.to_string();
        let end = (0..=MESSAGE_BYTES_MAX.min(message.len())).rev().find(|at| message.is_char_boundary(*at));
        message.truncate(end.unwrap_or(0));
        Self::new(reason, message)
    }
}
