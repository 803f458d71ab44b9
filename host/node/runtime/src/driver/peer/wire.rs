//! Unary calls to other nodes, with one cached channel per address: control calls, plugin downloads and status reports.

use super::dial::{PeerChannel, reason};
use super::{Trust, own_port};
use crate::service::handle::{RepairStream, Reports};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use mks_epoch_log::{Kind, Wire, WireError};
use mks_logic::port::ResolverHash;
use mks_os::dns;
use mks_proto::v1::{
    ComponentPiece, ComponentRequest, ControlRequest, DiagnoseRequest, LoadReport, LoadReportRequest, NodeReport,
    PeerRepairRequest, PluginLogReport, PluginLogRequest,
};
use mks_registry::ComponentSource;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::error::Error as _;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::net::TcpListener;
use tonic::Code;

/// The timeout for fetching one piece of a plugin component. At a round trip of 500 ms, the handshakes and TCP's slow
/// start take 5 seconds. Pings detect a dead peer sooner than this.
const PIECE_TIMEOUT: Duration = Duration::from_secs(15);
/// The timeout for fetching another node's diagnostic report. A new connection has as long again for its handshakes and
/// its challenge.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of cached gRPC channels, one per peer address. The limit is far above the size of any cluster.
const CHANNELS_MAX: usize = 1_024;

/// Implements [`Wire`] over gRPC. A channel connects on first use, and reconnects after a failure.
#[derive(Debug)]
pub struct PeerWire {
    trust: Trust,
    /// Each channel, with the number of [changes](dns::changes) of its name at its creation.
    channels: Mutex<BTreeMap<String, (PeerChannel, u64)>>,
    /// This node's peer listener, for detecting addresses that lead back to this node. Only available until the peer
    /// server starts.
    own_port: Weak<TcpListener>,
}

impl PeerWire {
    #[must_use]
    pub fn new(trust: Trust) -> Self {
        Self { trust, channels: Mutex::new(BTreeMap::new()), own_port: Weak::new() }
    }

    /// Supplies this node's peer listener, so that [`Wire::is_own`] can detect addresses that lead back to this node.
    pub fn with_own_port(self, own_port: &Arc<TcpListener>) -> Self {
        Self { own_port: Arc::downgrade(own_port), ..self }
    }

    fn channel(&self, address: &str) -> Result<PeerChannel, WireError> {
        let mut channels = self.channels.lock();
        let changes = dns::changes(address);
        if let Some((channel, _)) = channels.get(address).filter(|(_, then)| *then == changes) {
            return Ok(channel.clone());
        }
        let unreachable = |error: tonic::transport::Error| WireError::Unreachable {
            address: address.to_owned(),
            reason: format!("it is not a valid address ({error})"),
        };
        let channel = PeerChannel::new(address, self.trust.clone()).map_err(unreachable)?;
        if channels.len() >= CHANNELS_MAX {
            channels.clear();
        }
        channels.insert(address.to_owned(), (channel.clone(), changes));
        Ok(channel)
    }
}

impl Wire for PeerWire {
    fn is_listening<'a>(&'a self, address: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(async move { matches!(tokio::time::timeout(REPORT_TIMEOUT, dns::connect(address)).await, Ok(Ok(_))) })
    }

    fn is_own<'a>(&'a self, address: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let Some(port) = self.own_port.upgrade() else { return false };
            own_port::leads_to(&port, address).await
        })
    }

    fn call<'a>(
        &'a self,
        address: &'a str,
        kind: Kind,
        body: Vec<u8>,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Bytes, WireError>> {
        Box::pin(async move {
            let channel = self.channel(address)?;
            let request = ControlRequest { kind: kind as u32, body: body.into() };
            let answer = channel.call(request, |mut client, request| async move { client.control(request).await });
            let answer = tokio::time::timeout(timeout, answer).await.map_err(|_| WireError::Timeout)?;
            answer.map(|answer| answer.body).map_err(|status| match status.code() {
                Code::FailedPrecondition | Code::Unauthenticated => WireError::Refused(status.message().to_owned()),
                Code::DeadlineExceeded | Code::Cancelled => WireError::Timeout,
                // No server listens at the address, or the server is not a peer port.
                Code::Unavailable | Code::Unimplemented if was_not_sent(&status) => {
                    WireError::Unreachable { address: address.to_owned(), reason: reason(&status) }
                }
                _ => WireError::Broken { address: address.to_owned(), reason: reason(&status) },
            })
        })
    }
}

impl ComponentSource for PeerWire {
    fn piece<'a>(
        &'a self,
        address: &'a str,
        hash: ResolverHash,
        offset: u64,
    ) -> BoxFuture<'a, Result<(u64, Bytes), String>> {
        Box::pin(async move {
            let channel = self.channel(address).map_err(|error| error.to_string())?;
            let request = ComponentRequest { hash: hash.0.to_vec().into(), offset };
            let answer = channel.call(request, |mut client, request| async move { client.component(request).await });
            let answer = tokio::time::timeout(PIECE_TIMEOUT, answer).await;
            let answer = answer.map_err(|_| "it did not answer in time".to_owned())?;
            let ComponentPiece { total, piece } = answer.map_err(|status| reason(&status))?;
            Ok((total, piece))
        })
    }
}

impl Reports for PeerWire {
    fn report<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Result<NodeReport, String>> {
        Box::pin(async move {
            let channel = self.channel(address).map_err(|error| error.to_string())?;
            let answer = channel
                .call(DiagnoseRequest {}, |mut client, request| async move { in_time(client.report(request)).await });
            answer.await.map_err(|status| reason(&status))
        })
    }

    fn load<'a>(&'a self, address: &'a str, request: LoadReportRequest) -> BoxFuture<'a, Result<LoadReport, String>> {
        Box::pin(async move {
            let channel = self.channel(address).map_err(|error| error.to_string())?;
            let answer =
                channel.call(request, |mut client, request| async move { in_time(client.load(request)).await });
            answer.await.map_err(|status| reason(&status))
        })
    }

    fn plugin_log<'a>(
        &'a self,
        address: &'a str,
        plugin: ResolverHash,
    ) -> BoxFuture<'a, Result<PluginLogReport, String>> {
        Box::pin(async move {
            let channel = self.channel(address).map_err(|error| error.to_string())?;
            let request = PluginLogRequest { hash: plugin.0.to_vec().into() };
            let answer =
                channel.call(request, |mut client, request| async move { in_time(client.plugin_log(request)).await });
            answer.await.map_err(|status| reason(&status))
        })
    }

    fn repair<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Result<RepairStream, String>> {
        Box::pin(async move {
            let channel = self.channel(address).map_err(|error| error.to_string())?;
            let answer = channel
                .call(PeerRepairRequest {}, |mut client, request| async move { in_time(client.repair(request)).await });
            let progress: RepairStream = Box::pin(answer.await.map_err(|status| reason(&status))?);
            Ok(progress)
        })
    }
}

/// Limits one attempt to fetch a report to [`REPORT_TIMEOUT`].
async fn in_time<R>(attempt: impl Future<Output = Result<R, tonic::Status>>) -> Result<R, tonic::Status> {
    let answer = tokio::time::timeout(REPORT_TIMEOUT, attempt).await;
    answer.map_err(|_| tonic::Status::deadline_exceeded("it did not answer in time"))?
}

/// Whether the call certainly did not reach the peer. The status code alone does not show that: a connection that
/// breaks during a call gives the same code as a failed connect.
fn was_not_sent(status: &tonic::Status) -> bool {
    let mut cause = status.source();
    while let Some(error) = cause.filter(|error| !error.is::<tonic::ConnectError>()) {
        cause = error.source();
    }
    status.code() == Code::Unimplemented || cause.is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;
    use tokio::time::sleep;

    /// Keep-alive pings detect a dead peer in 5 seconds. Without them, the connection would stay open indefinitely.
    const TEST_TIMEOUT: Duration = Duration::from_secs(180);

    /// A Raft proposal may be retried only if the first attempt certainly did not reach the leader.
    #[tokio::test]
    async fn a_call_is_reported_as_unreachable_only_if_it_was_not_sent() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let wire = PeerWire::new(Trust::of_test(1));
        let call = || wire.call(&address, Kind::Status, Vec::new(), TEST_TIMEOUT);
        // Simulate a dead peer: accept the TCP connection, but never answer the keep-alive pings.
        let deaf = async {
            let _first = listener.accept().await.unwrap();
            std::future::pending::<()>().await;
        };
        let heard = tokio::select! { heard = call() => heard, () = deaf => unreachable!() };
        assert!(!matches!(heard, Err(WireError::Unreachable { .. })), "{heard:?}");
        drop(listener);
        let refused = PeerWire::new(Trust::of_test(1));
        let refused = refused.call(&address, Kind::Status, Vec::new(), TEST_TIMEOUT).await;
        assert!(matches!(refused, Err(WireError::Unreachable { .. })), "{refused:?}");
    }

    #[tokio::test]
    async fn an_unresponsive_connection_is_replaced() {
        // Simulate a peer that has lost power: its connections stay open, but it sends no data.
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = silent.local_addr().unwrap().to_string();
        let wire = PeerWire::new(Trust::of_test(1));
        let connected_again = async {
            let _first = silent.accept().await.unwrap();
            silent.accept().await.unwrap();
        };
        let calls = async {
            loop {
                wire.call(&address, Kind::Status, Vec::new(), Duration::from_millis(200)).await.unwrap_err();
                sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::select! {
            () = connected_again => {}
            () = calls => {}
            () = sleep(TEST_TIMEOUT) => panic!("the first connection is still used"),
        }
    }
}
