//! kubectl, Helm, and a store in a namespace of its own.

use k8s_openapi::api::core::v1::Pod;
use kube::api::ListParams;
use kube::{Api, ResourceExt as _};
use mks_operator::resource::{MyKeyStore, Status};
use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// The limit for each wait. It only turns a hang into a failure.
const WAIT_TIMEOUT: Duration = Duration::from_secs(400);

/// Runs a script at the root of the repository. Returns its output, or its errors.
pub(crate) fn try_shell(script: &str, input: &str) -> Result<String, String> {
    let is_ours = std::env::var("KUBE_LOCAL_DIR")
        .is_ok_and(|home| std::env::var("KUBECONFIG") == Ok(home + "/cluster/kubeconfig"));
    assert!(is_ours, "these tests run only on a cluster of their own: ./dev test --lane kubernetes");
    let mut command = Command::new("bash");
    command.args(["-euo", "pipefail", "-c", script]).current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(".."));
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    let [text, errors] = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    if output.status.success() { Ok(text) } else { Err(text + &errors) }
}

#[track_caller]
pub(crate) fn shell(script: &str) -> String {
    try_shell(script, "").unwrap_or_else(|errors| panic!("{script}\n{errors}"))
}

/// Installs the operator, unless an earlier test has.
pub(crate) fn install_operator() {
    if try_shell("kubectl -n mks-system get deployment mks-operator", "").is_err() {
        shell("kubectl apply -f deploy/kubernetes/operator.yaml; kubectl wait --for condition=Established crd --all");
    }
}

/// Kills the operator's pods. Kubernetes starts new ones.
pub(crate) fn kill_operator() {
    shell("kubectl -n mks-system delete pods --all --force --grace-period 0");
}

/// A store named `store` in its own namespace. Dropping it deletes the namespace, and prints objects and logs if the
/// test failed.
pub(crate) struct Store {
    pub(crate) namespace: &'static str,
    client: kube::Client,
    begun: Instant,
}

impl Store {
    pub(crate) async fn within(namespace: &'static str) -> Self {
        install_operator();
        shell(&format!(
            "kubectl create namespace {namespace}
             kubectl label namespace {namespace} pod-security.kubernetes.io/enforce=restricted"
        ));
        Self { namespace, client: kube::Client::try_default().await.unwrap(), begun: Instant::now() }
    }

    #[track_caller]
    pub(crate) fn kubectl(&self, arguments: &str) -> String {
        shell(&format!("kubectl -n {} {arguments}", self.namespace))
    }

    /// Applies the resource with this spec.
    pub(crate) fn try_apply(&self, spec: &str) -> Result<String, String> {
        let head = "apiVersion: cache.andrewdelph.com/v1alpha1\nkind: MyKeyStore\nmetadata: {name: store}";
        try_shell(&format!("kubectl -n {} apply -f -", self.namespace), &format!("{head}\nspec: {{{spec}}}"))
    }

    #[track_caller]
    pub(crate) fn apply(&self, spec: &str) {
        self.try_apply(spec).unwrap();
    }

    /// Runs the command line client in a pod that is ready.
    #[track_caller]
    pub(crate) fn mks(&self, arguments: &str) -> String {
        self.kubectl(&format!("exec service/store -- mks {arguments}"))
    }

    /// Sends a request without TLS and without a credential to the HTTP port of `host`. Returns the answer.
    pub(crate) fn curl(&self, host: &str, path: &str) -> String {
        let service = format!("store.{}.svc", self.namespace);
        shell(&format!(
            "curl -sS --noproxy '*' --retry 20 --retry-connrefused -H 'Host: {host}' 'http://{service}:7402{path}'"
        ))
    }

    /// Deletes the resource, and waits until its pods are gone. Volumes and Secrets stay.
    pub(crate) async fn delete(&self) {
        self.kubectl("delete mks store");
        self.eventually("all pods are gone", async || self.pod_ids().await.is_empty()).await;
    }

    /// Deletes all pods, and waits until they are gone. kubectl can wait for ever if a pod returns under its name.
    pub(crate) async fn delete_pods(&self) {
        let old = self.pod_ids().await;
        self.kubectl("delete pods --all --wait=false");
        self.eventually("the old pods are gone", async || self.pod_ids().await.is_disjoint(&old)).await;
    }

    /// `minAvailable` of the disruption budget.
    pub(crate) fn min_available(&self) -> String {
        self.kubectl("get pdb store -o jsonpath='{.spec.minAvailable}'")
    }

    async fn pods(&self) -> Vec<Pod> {
        Api::namespaced(self.client.clone(), self.namespace).list(&ListParams::default()).await.unwrap().items
    }

    /// The UIDs of the pods. A pod that is replaced gets a new UID.
    pub(crate) async fn pod_ids(&self) -> BTreeSet<String> {
        self.pods().await.iter().filter_map(Pod::uid).collect()
    }

    pub(crate) async fn ready_pods(&self) -> usize {
        let is_ready = |pod: &&Pod| {
            let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
            pod.metadata.deletion_timestamp.is_none()
                && conditions.any(|one| one.type_ == "Ready" && one.status == "True")
        };
        self.pods().await.iter().filter(is_ready).count()
    }

    pub(crate) async fn eventually(&self, what: &str, mut holds: impl AsyncFnMut() -> bool) {
        let begun = Instant::now();
        while !holds().await {
            assert!(begun.elapsed() < WAIT_TIMEOUT, "timed out waiting for: {what}");
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
        println!("{:4} s  {what}, after {} s", self.begun.elapsed().as_secs(), begun.elapsed().as_secs());
    }

    /// Waits until the status for the current spec has `phase`. At least `ready_min` pods must stay ready meanwhile.
    pub(crate) async fn reaches_with(&self, phase: &str, ready_min: usize) -> Status {
        let (stores, mut status) =
            (Api::<MyKeyStore>::namespaced(self.client.clone(), self.namespace), Status::default());
        let is_there = async || {
            assert!(ready_min == 0 || self.ready_pods().await >= ready_min, "fewer than {ready_min} pods are ready");
            let store = stores.get("store").await.unwrap();
            if store.status.message != status.message {
                println!("{:4} s    {}: {}", self.begun.elapsed().as_secs(), store.status.phase, store.status.message);
            }
            status = store.status;
            status.observed_generation == store.metadata.generation && status.phase == phase
        };
        self.eventually(phase, is_there).await;
        status
    }

    pub(crate) async fn reaches(&self, phase: &str) -> Status {
        self.reaches_with(phase, 0).await
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        let namespace = self.namespace;
        if std::thread::panicking() {
            let script = format!(
                "kubectl -n {namespace} get mks,pods,pvc -o wide; kubectl -n mks-system logs deploy/mks-operator --tail 30
                 for pod in $(kubectl -n {namespace} get pods -o name); do kubectl -n {namespace} logs --prefix --tail 15 $pod; done"
            );
            println!("{}", try_shell(&script, "").unwrap_or_else(|errors| errors));
        }
        drop(try_shell(&format!("kubectl delete namespace {namespace} --wait=false"), ""));
    }
}
