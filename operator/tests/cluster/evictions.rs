//! Evictions, with the real operator, API server and controllers.
//!
//! The pods are never scheduled, and the test reports their readiness as a kubelet would. So a round waits for no node
//! to start, and no pod becomes ready before the round has ended.

use crate::harness::Store;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetStatus};
use kube::api::{EvictParams, Patch, PatchParams};
use kube::{Api, Client, Config};
use serde_json::json;
use std::cell::Cell;
use std::time::Duration;

const PODS: [&str; 3] = ["store-1-0", "store-2-0", "store-3-0"];
const ROUNDS: usize = 20;

struct Drain<'a> {
    store: &'a Store,
    pods: Api<Pod>,
    budgets: Api<PodDisruptionBudget>,
}

impl<'a> Drain<'a> {
    async fn of(store: &'a Store) -> Self {
        let mut config = Config::infer().await.unwrap();
        // The client would repeat a refused eviction.
        config.default_retry = false;
        let client = Client::try_from(config).unwrap();
        let pods = Api::namespaced(client.clone(), store.namespace);
        Self { store, pods, budgets: Api::namespaced(client, store.namespace) }
    }

    /// Returns false if the budget forbids the eviction.
    async fn evicts(&self, pod: &str) -> bool {
        match self.pods.evict(pod, &EvictParams::default()).await {
            Ok(_) => true,
            Err(kube::Error::Api(status)) if status.message.contains("disruption budget") => false,
            Err(error) => panic!("{error}"),
        }
    }

    async fn await_budget(&self, what: &str, holds: impl Fn(PodDisruptionBudgetStatus) -> bool) {
        self.store.eventually(what, async || self.budgets.get("store").await.unwrap().status.is_some_and(&holds)).await;
    }

    async fn set_finalizers(&self, pod: &str, finalizers: &[&str]) {
        let patch = Patch::Merge(json!({ "metadata": { "finalizers": finalizers } }));
        self.pods.patch(pod, &PatchParams::default(), &patch).await.unwrap();
    }

    async fn await_pod(&self, pod: &str) {
        self.store.eventually("the pod exists", async || self.pods.get(pod).await.is_ok()).await;
    }

    async fn make_ready(&self, pod: &str) {
        let status = json!({ "phase": "Running", "conditions": [{ "type": "Ready", "status": "True" }] });
        self.pods.patch_status(pod, &PatchParams::default(), &Patch::Merge(json!({ "status": status }))).await.unwrap();
    }

    /// Evicts `first`. Tries to evict `second` in a tight loop, until `first` is gone and `end` has completed.
    async fn round(&self, first: &str, second: &str, end: impl Future<Output = ()>) {
        // A real pod takes time to stop. If Kubernetes misses that state, it allows no eviction for two minutes.
        self.set_finalizers(first, &["mks.test/stopping"]).await;
        self.store.eventually("the first eviction passes", async || self.evicts(first).await).await;
        let has_ended = Cell::new(false);
        let stop_first = async {
            self.await_budget("the pod stops", |budget| budget.disrupted_pods.is_none()).await;
            self.set_finalizers(first, &[]).await;
            end.await;
            has_ended.set(true);
        };
        let evict_second = async {
            while !has_ended.get() {
                tokio::time::sleep(Duration::from_millis(5)).await;
                assert!(!self.evicts(second).await, "{second} was evicted while {first} was down");
            }
        };
        tokio::join!(stop_first, evict_second);
    }
}

#[tokio::test]
async fn a_second_eviction_never_passes() {
    let store = Store::within("evictions").await;
    store.apply("size: 3, podTemplate: {spec: {schedulerName: none}}");
    let drain = Drain::of(&store).await;
    for pod in PODS {
        drain.await_pod(pod).await;
    }
    store.kubectl(r#"patch pdb store --type merge -p '{"spec": {"minAvailable": null, "maxUnavailable": 1}}'"#);
    store.eventually("the budget of an earlier operator is corrected", async || store.min_available() == "2").await;
    for pod in PODS {
        drain.make_ready(pod).await;
    }

    for round in 0..ROUNDS {
        let (first, second) = (PODS[round % 3], PODS[(round + 1) % 3]);
        drain.round(first, second, drain.await_pod(first)).await;
        drain.make_ready(first).await;
    }

    // With this quota, an evicted node stays without a pod.
    store.kubectl("create quota no-pods --hard pods=0");
    store.kubectl("wait quota/no-pods --for jsonpath=.status.hard.pods=0 --timeout 5m");
    drain.round(PODS[0], PODS[1], drain.await_budget("the pod is missing", |budget| budget.expected_pods == 2)).await;
    assert!(!drain.evicts(PODS[2]).await);
}
