//! Administration: the gRPC services `Admin`, `Access` and `Backup` of `mks.v1`. The HTTP API calls them too.

#![warn(clippy::disallowed_methods, clippy::print_stderr, clippy::print_stdout)]

pub mod backup;
mod restore;
mod access;
mod service;

pub use access::AccessService;
pub use service::AdminService;

use mks_proto::v1::access_server::AccessServer;
use mks_proto::v1::admin_server::AdminServer;
use mks_proto::v1::backup_server::BackupServer;
use mks_runtime::net::{CallLimits, RESTORE_BYTES_MAX};
use mks_runtime::service::handle::Handle;
use tonic::service::Routes;

/// The size limit of a message to the service `Access`. Clients can reach that service without a credential.
const ACCESS_BYTES_MAX: usize = 64 << 10;

/// The three gRPC services, each with its limit on the size of a message.
#[must_use]
pub fn routes(handle: &Handle, limits: CallLimits) -> Routes {
    let admin = AdminServer::new(AdminService::new(handle.clone()));
    let backup = BackupServer::new(AdminService::new(handle.clone()));
    let access = AccessServer::new(AccessService::new(handle.clone()));
    Routes::default()
        .add_service(admin.max_decoding_message_size(limits.message_bytes_max))
        .add_service(backup.max_decoding_message_size(RESTORE_BYTES_MAX))
        .add_service(access.max_decoding_message_size(ACCESS_BYTES_MAX))
}
