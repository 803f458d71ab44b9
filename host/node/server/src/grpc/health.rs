//! The standard gRPC health service. Its checks also tell how far the node is from its peers, which clients can't
//! measure.

use mks_proto::{CUT_OFF_DELAY, PEER_DELAY_HEADER};
use mks_runtime::service::handle::Handle;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};
use tonic_health::server::{HealthReporter, HealthService};

/// A health service that shows the statuses of `reporter`.
pub(super) fn server(handle: Handle, reporter: HealthReporter) -> HealthServer<impl Health> {
    HealthServer::new(NodeHealth { handle, standard: HealthService::from_health_reporter(reporter) })
}

/// A region that is cut off still serves its clients, so only the peers in the node's own region count as missing.
fn peer_delay_us(handle: &Handle) -> u64 {
    let (view, state) = (handle.view.load(), handle.state.load());
    let peers = || view.peers.iter().filter(|peer| state.regions.of(peer.node) == state.regions.of(handle.node));
    let dead = peers().filter(|peer| !peer.alive).count();
    if 2 * dead > peers().count() + 1 { CUT_OFF_DELAY.as_micros() as u64 } else { view.own_delay.report.nearest_us }
}

struct NodeHealth {
    handle: Handle,
    standard: HealthService,
}

#[tonic::async_trait]
impl Health for NodeHealth {
    type WatchStream = <HealthService as Health>::WatchStream;

    async fn check(&self, request: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        let mut response = self.standard.check(request).await?;
        let delay_us = peer_delay_us(&self.handle);
        response.metadata_mut().insert(PEER_DELAY_HEADER, delay_us.into());
        Ok(response)
    }

    async fn watch(&self, request: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        self.standard.watch(request).await
    }
}
