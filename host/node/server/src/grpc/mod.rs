//! The gRPC port: `Kv`, `Admin`, `Access` and `Backup` of `mks.v1`, server reflection, and the standard health service.

mod health;

use anyhow::Context;
use mks_runtime::net::{CallLimits, PortOptions, Stopping, serve_routes};
use mks_runtime::observe::metrics::Surface;
use mks_runtime::service::handle::Handle;
use mks_runtime::service::status;
use std::future::Future;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

/// How often the health service checks whether the node is ready.
const HEALTH_PERIOD: Duration = Duration::from_millis(100);

/// The service names that the health service reports on. The empty name means the whole node.
const HEALTH_NAMES: [&str; 5] = ["", "mks.v1.Kv", "mks.v1.Admin", "mks.v1.Access", "mks.v1.Backup"];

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
    let routes = mks_admin::routes(&handle, limits)
        .add_service(health::server(handle.clone(), reporter.clone()))
        .add_service(reflection().build_v1().context("descriptors for reflection")?)
        .add_service(reflection().build_v1alpha().context("descriptors for reflection")?);
    let services = mks_runtime::kv::beside(routes, handle.clone(), limits, stopping.clone());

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
