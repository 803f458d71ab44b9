//! A gRPC connection to another node, which signs its calls with the cluster key.

use super::trust::challenge_of;
use super::{CONNECT_TIMEOUT, FRAME_BYTES_LIMIT, Trust};
use arc_swap::ArcSwap;
use hyper_util::rt::TokioIo;
use mks_proto::v1::peer_client::PeerClient;
use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status};

/// A channel to a peer that connects on first use, and reconnects after a failure.
#[derive(Clone, Debug)]
pub(super) struct PeerChannel {
    pub(super) client: PeerClient<Channel>,
    trust: Trust,
    challenge: Arc<ArcSwap<String>>,
}

impl PeerChannel {
    /// Creates a gRPC channel to the peer at `address`. If the peer vanishes, for example in a power cut, keep-alive
    /// pings detect that within seconds.
    pub(super) fn new(address: &str, trust: Trust) -> Result<Self, tonic::transport::Error> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(Duration::from_secs(2))
            .keep_alive_timeout(Duration::from_secs(3))
            .keep_alive_while_idle(true);
        let address = address.to_owned();
        let security = Arc::clone(&trust.security);
        let to = trust.to;
        let channel = endpoint.connect_with_connector_lazy(tower::service_fn(move |_| {
            let address = address.clone();
            let security = Arc::clone(&security);
            async move { security.connect(&address, to).await.map(TokioIo::new) }
        }));
        let client = PeerClient::new(channel)
            .max_decoding_message_size(FRAME_BYTES_LIMIT)
            .max_encoding_message_size(FRAME_BYTES_LIMIT);
        Ok(Self { client, trust, challenge: Arc::default() })
    }

    /// Builds a gRPC request that is signed for the peer's latest authentication challenge.
    pub(super) fn signed<M>(&self, message: M) -> Request<M> {
        let mut request = Request::new(message);
        self.trust.sign(request.metadata_mut(), &self.challenge.load());
        request
    }

    /// Makes a unary gRPC call to the peer. If the peer responds with an authentication challenge, signs the call for
    /// that challenge and retries.
    pub(super) async fn call<M: Clone, A, F>(
        &self,
        message: M,
        call: impl Fn(PeerClient<Channel>, Request<M>) -> F,
    ) -> Result<A, Status>
    where
        F: Future<Output = Result<Response<A>, Status>>,
    {
        let mut answer = call(self.client.clone(), self.signed(message.clone())).await;
        if let Some(challenge) = answer.as_ref().err().and_then(challenge_of) {
            self.challenge.store(Arc::new(challenge.to_owned()));
            answer = call(self.client.clone(), self.signed(message)).await;
        }
        answer.map(Response::into_inner).inspect_err(|status| self.trust.note_refusal(status))
    }
}

/// The root cause of a failed call: "connection refused" is more useful than "transport error".
pub(super) fn reason(status: &Status) -> String {
    if status.code() == Code::Unimplemented {
        return "the port is not a peer port (listen.peer); it may be the port for clients".to_owned();
    }
    // If the gRPC status has no source error, the peer itself sent the status. Its message then explains the failure.
    let Some(mut error) = status.source() else { return status.message().to_owned() };
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}
