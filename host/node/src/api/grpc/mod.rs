//! The gRPC API: `Kv`, `Admin`, `Access` and `Backup` of `mks.v1`, server reflection, and the standard health service.

mod refusal;
mod session;
mod kv;
mod access;
mod admin;
mod health;

pub(crate) use access::AccessService;
pub(crate) use admin::AdminService;
pub use session::SESSION_WINDOW;

use crate::net::{CallLimits, PortOptions, RESTORE_BYTES_MAX, Services, Stopping, serve_routes};
use crate::observe::metrics::Surface;
use crate::service::handle::Handle;
use crate::service::status;
use anyhow::Context;
use kv::KvService;
use mks_proto::v1::access_server::AccessServer;
use mks_proto::v1::admin_server::AdminServer;
use mks_proto::v1::backup_server::BackupServer;
use mks_proto::v1::kv_server::KvServer;
use std::future::Future;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tonic::service::Routes;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

/// How often the health service checks whether the node is ready.
const HEALTH_PERIOD: Duration = Duration::from_millis(100);

/// The service names that the health service reports on. The empty name means the whole node.
const HEALTH_NAMES: [&str; 5] = ["", "mks.v1.Kv", "mks.v1.Admin", "mks.v1.Access", "mks.v1.Backup"];
/// The size limit of a message to the service `Access`. Clients can reach that service without a credential.
const ACCESS_BYTES_MAX: usize = 64 << 10;

/// Serves gRPC to clients until `shutdown`, then gives open calls a limited time to finish.
///
/// # Errors
/// If the descriptors for reflection can't be decoded, which a test rules out.
pub async fn serve(listener: TcpListener, handle: Handle, shutdown: impl Future<Output = ()>) -> anyhow::Result<()> {
    let (stop, receiver) = watch::channel(false);
    let stopping = Stopping::new(receiver);
    let reporter = HealthReporter::new();
    report(&reporter, ServingStatus::NotServing).await;

    let limits = CallLimits::new(&handle.limits);
    let kv = KvServer::new(KvService::new(handle.clone(), stopping.clone()));
    let admin = AdminServer::new(AdminService::new(handle.clone()));
    let backup = BackupServer::new(AdminService::new(handle.clone()));
    let routes = Routes::default()
        .add_service(admin.max_decoding_message_size(limits.message_bytes_max))
        .add_service(backup.max_decoding_message_size(RESTORE_BYTES_MAX))
        .add_service(AccessServer::new(AccessService::new(handle.clone())).max_decoding_message_size(ACCESS_BYTES_MAX))
        .add_service(health::server(handle.clone(), reporter.clone()))
        .add_service(reflection().build_v1().context("descriptors for reflection")?)
        .add_service(reflection().build_v1alpha().context("descriptors for reflection")?);
    let services = Services::from(routes).with_busiest(kv.max_decoding_message_size(limits.message_bytes_max));

    let options = PortOptions {
        limits,
        surface: Surface::Grpc,
        metrics: handle.metrics.clone(),
        budget: handle.buffer_budget.clone(),
        security: handle.security.clone(),
    };
    let serving = serve_routes(listener, services, options, stopping);
    let life = async {
        tokio::select! {
            () = watch_health(&handle, &reporter) => {}
            () = shutdown => {}
        }
        report(&reporter, ServingStatus::NotServing).await;
        stop.send_replace(true);
    };
    tokio::join!(serving, life);
    Ok(())
}

fn reflection() -> tonic_reflection::server::Builder<'static> {
    tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(mks_proto::FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
}

/// Updates the gRPC health service whenever the node's readiness changes. Never returns.
async fn watch_health(handle: &Handle, reporter: &HealthReporter) {
    let mut period = tokio::time::interval(HEALTH_PERIOD);
    let mut shown = ServingStatus::NotServing;
    loop {
        period.tick().await;
        let status =
            if status::not_ready(handle).is_none() { ServingStatus::Serving } else { ServingStatus::NotServing };
        if status != shown {
            report(reporter, status).await;
            shown = status;
        }
    }
}

async fn report(reporter: &HealthReporter, status: ServingStatus) {
    for name in HEALTH_NAMES {
        reporter.set_service_status(name, status).await;
    }
}
