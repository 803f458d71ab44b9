//! Leader election by a Lease, so that one replica of the operator acts at a time.
//!
//! A replica measures by its own clock how long a Lease has been unchanged, so clocks need not agree.

use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta};
use k8s_openapi::jiff::Timestamp;
use kube::api::PostParams;
use kube::{Api, Client};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout, timeout_at};

const NAME: &str = "mks-operator";
const PERIOD: Duration = Duration::from_secs(2);
/// The leader stops if it can't renew the Lease for this time. Other replicas wait longer before they take over.
const RENEW_DEADLINE: Duration = Duration::from_secs(10);
const EXPIRY: Duration = Duration::from_secs(15);

/// One replica's part in the election.
#[expect(missing_debug_implementations, reason = "the client of kube has none")]
pub struct LeaderElection {
    api: Api<Lease>,
    identity: String,
    /// The Lease's last observed resource version, and when this replica first saw that version.
    unchanged: (Option<String>, Instant),
}

impl LeaderElection {
    /// The Lease is in the client's default namespace.
    #[must_use]
    pub fn new(client: Client, identity: String) -> Self {
        Self { api: Api::default_namespaced(client), identity, unchanged: (None, Instant::now()) }
    }

    /// Waits until this replica holds the Lease.
    pub async fn win(&mut self) {
        while timeout(PERIOD * 2, self.claim()).await != Ok(true) {
            sleep(PERIOD).await;
        }
    }

    /// Keeps renewing the Lease. Returns when renewal has failed for too long; this replica must then stop reconciling.
    pub async fn hold(&mut self) {
        let mut renewed = Instant::now();
        loop {
            sleep(PERIOD).await;
            let begun = Instant::now();
            match timeout_at(renewed + RENEW_DEADLINE, self.claim()).await {
                Ok(true) => renewed = begun,
                Ok(false) if renewed.elapsed() < RENEW_DEADLINE => {}
                _ => return,
            }
        }
    }

    /// Releases the Lease, so that another replica can take over immediately.
    pub async fn release(self) {
        let release = async {
            let mut lease = self.api.get(NAME).await?;
            if lease.spec.take_if(|spec| spec.holder_identity.as_ref() == Some(&self.identity)).is_some() {
                self.api.replace(NAME, &PostParams::default(), &lease).await?;
            }
            Ok::<_, kube::Error>(())
        };
        drop(timeout(PERIOD, release).await);
    }

    async fn claim(&mut self) -> bool {
        self.try_claim()
            .await
            .inspect_err(|error| tracing::warn!(%error, "can't claim the Lease {NAME}"))
            .unwrap_or(false)
    }

    async fn try_claim(&mut self) -> kube::Result<bool> {
        let spec = Some(LeaseSpec {
            holder_identity: Some(self.identity.clone()),
            lease_duration_seconds: Some(EXPIRY.as_secs() as i32),
            renew_time: Some(MicroTime(Timestamp::now())),
            ..LeaseSpec::default()
        });
        let Some(Lease { metadata, spec: held }) = self.api.get_opt(NAME).await? else {
            let metadata = ObjectMeta { name: Some(NAME.to_owned()), ..ObjectMeta::default() };
            return self.api.create(&PostParams::default(), &Lease { metadata, spec }).await.map(|_| true);
        };
        if self.unchanged.0 != metadata.resource_version {
            self.unchanged = (metadata.resource_version.clone(), Instant::now());
        }
        let other = held.and_then(|held| held.holder_identity).filter(|holder| *holder != self.identity);
        if other.is_some() && self.unchanged.1.elapsed() < EXPIRY {
            return Ok(false);
        }
        // The resource version in the metadata makes the update fail if another replica wrote the Lease first.
        self.api.replace(NAME, &PostParams::default(), &Lease { metadata, spec }).await.map(|_| true)
    }
}
