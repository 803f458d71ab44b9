//! Reads a store from Kubernetes and from its nodes.

use crate::manifests::{job, objects, settings};
use crate::names::{
    CLUSTER, NODE, OPERATOR, OPERATOR_VERSION, RESTORE, RESTORE_STATES, RESTORES, REVISION, STAGE, STAGES,
};
use crate::nodes;
use crate::resource::Number;
use crate::secrets::{self, Secrets};
use crate::seen::{Health, Job, JobState, Pod, Seen, Stage, Volume};
use crate::store::{Object, Store};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::batch::v1 as batch;
use k8s_openapi::api::core::v1::{self as core, ContainerStatus, PersistentVolumeClaim, Service};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::api::ListParams;
use kube::{Api, ResourceExt as _};
use std::collections::BTreeMap;

/// How much of the end of a failed container's output goes into the status.
const REASON_CHARACTERS_MAX: usize = 600;

/// The state that one reconcile pass has read.
pub(crate) struct Observed {
    pub(crate) seen: Seen,
    pub(crate) secrets: Secrets,
    pub(crate) sets: BTreeMap<Option<Number>, StatefulSet>,
    /// The resource version of `seen.job`.
    pub(crate) job_version: Option<String>,
    /// A client for the node that reported `seen.cluster`.
    pub(crate) client: Option<mks_client::Client>,
    /// The error, if no node has reported the cluster state.
    pub(crate) query_error: Option<String>,
}

/// Lists a store's objects of the kind `K`, by node number.
async fn list<K: Object>(store: &Store) -> kube::Result<BTreeMap<Option<Number>, K>> {
    let all = store.api::<K>().list(&ListParams::default().labels(&store.names.query())).await?;
    let numbered = |object: K| (object.labels().get(NODE).and_then(|number| number.parse().ok()), object);
    Ok(all.into_iter().map(numbered).collect())
}

pub(crate) async fn observe(store: &Store) -> anyhow::Result<Observed> {
    let (claims, services, budget, sets) = tokio::try_join!(
        list::<PersistentVolumeClaim>(store),
        list::<Service>(store),
        budget(store),
        list::<StatefulSet>(store),
    )?;
    // Pods are read after the `StatefulSet`s. Once a set has observed its latest template, its old pod is already being
    // deleted.
    let pods = list::<core::Pod>(store).await?;
    let mut seen = Seen {
        invalid: settings::of(&store.resource.spec).err(),
        revision: store.template().revision(),
        cluster_id: store.resource.status.cluster.clone(),
        services: services.into_keys().collect(),
        budget,
        ending_pods: pods.iter().filter(|(number, pod)| number.is_some() && is_ending(pod, sets.get(number))).count(),
        ..Seen::default()
    };
    for (number, claim) in claims.iter().filter_map(|(number, claim)| Some(((*number)?, claim))) {
        match volume(claim, &store.resource.spec.storage.size) {
            Some(volume) => _ = seen.volumes.insert(number, volume),
            None => _ = seen.lost_volumes.insert(number),
        }
    }
    seen.pods = sets.iter().filter_map(|(number, set)| Some(((*number)?, pod(set, pods.get(number))))).collect();
    let is_inherited = |set: &StatefulSet| set.annotations().get(OPERATOR).is_none_or(|its| its != OPERATOR_VERSION);
    seen.inherited = sets.iter().filter(|(_, set)| is_inherited(set)).filter_map(|(number, _)| *number).collect();
    let secrets = Secrets::read(store, seen.nodes()).await?;
    seen.secrets = secrets.renewals();
    seen.highest = secrets.highest();
    let job_version = observe_backups(store, &mut seen).await?;

    let running = seen.pods.iter().filter(|(_, pod)| matches!(pod.health, Health::Running | Health::Ready));
    let running: Vec<_> = running.map(|(number, _)| *number).collect();
    let report = match secrets.admin().transpose() {
        Ok(tls) => nodes::query_all(&store.names, &running, tls).await,
        Err(error) => Err(format!("the certificate of admin can't be used: {error}")),
    };
    let query_error = report.as_ref().err().cloned();
    let (cluster, client) = report.ok().flatten().map(|answer| (answer.cluster, answer.client)).unzip();
    for (number, _) in cluster.iter().flat_map(|cluster| &cluster.members).filter(|(_, member)| !member.has_zone) {
        if let (Some(observed), Some(kube_pod)) = (seen.pods.get_mut(number), pods.get(&Some(*number))) {
            observed.zone = zone(store, kube_pod).await?;
        }
    }
    Ok(Observed { seen: Seen { cluster, ..seen }, secrets, sets, job_version, client, query_error })
}

/// Reads [`Seen::budget`].
async fn budget(store: &Store) -> kube::Result<Option<usize>> {
    let name = format!("metadata.name={}", store.names.object(None));
    let query = ListParams::default().labels(&store.names.query()).fields(&name);
    let budget = store.api::<PodDisruptionBudget>().list(&query).await?.items.pop();
    Ok(budget.map(|budget| match budget.spec.and_then(|spec| spec.min_available) {
        Some(IntOrString::Int(pods)) => usize::try_from(pods).unwrap_or(0),
        Some(IntOrString::String(_)) | None => 0,
    }))
}

/// Whether `pod` is one of [`Seen::ending_pods`].
fn is_ending(pod: &core::Pod, set: Option<&StatefulSet>) -> bool {
    let is_ready = pod.metadata.deletion_timestamp.is_none() && pod.status.as_ref().map(health) == Some(Health::Ready);
    is_ready && set.is_none_or(|set| set.annotations().get(REVISION) != pod.annotations().get(REVISION))
}

/// Reads the Secrets of backup targets and the restore Job into `seen`. Returns the resource version of the Job.
async fn observe_backups(store: &Store, seen: &mut Seen) -> kube::Result<Option<String>> {
    let spec = &store.resource.spec;
    seen.backup_secrets_problem = secrets::problem_of(store, spec.backup.as_ref().map(|one| &one.target)).await?;
    if !seen.awaits_restore() {
        return Ok(None);
    }
    seen.restore_revision = job::revision(&store.template());
    seen.restore_secrets_problem =
        secrets::problem_of(store, spec.restore_from.as_ref().map(|one| &one.target)).await?;
    // The label leaves out a Job of the user that has the same name.
    let query =
        ListParams::default().labels(&store.names.query()).fields(&format!("metadata.name={}", store.names.job()));
    let Some(job) = store.api::<batch::Job>().list(&query).await?.items.pop() else { return Ok(None) };
    let query = ListParams::default().labels(&format!("{RESTORES}={}", store.names.store));
    let pods = store.api::<core::Pod>().list(&query).await?;
    let annotation = |name: &str| job.annotations().get(name).cloned().unwrap_or_default();
    seen.job = Some(Job {
        cluster: annotation(CLUSTER),
        revision: annotation(REVISION),
        state: job_state(&job, pods.iter().max_by_key(|pod| pod.creation_timestamp())),
        is_ending: job.metadata.deletion_timestamp.is_some(),
    });
    Ok(job.resource_version())
}

fn job_state(job: &batch::Job, pod: Option<&core::Pod>) -> JobState {
    if job.status.as_ref().and_then(|status| status.succeeded).is_some_and(|pods| pods > 0) {
        return JobState::Succeeded;
    }
    match pod.and_then(|pod| pod.status.as_ref()).map(health) {
        Some(Health::Pending(reason) | Health::Failing(reason)) => JobState::Failing(reason),
        _ => JobState::Active,
    }
}

/// Returns `None` if the claim is being deleted or its disk is gone. A claim without a stage label may have data, so it
/// counts as a member's.
fn volume(claim: &PersistentVolumeClaim, wanted: &str) -> Option<Volume> {
    let phase = claim.status.as_ref().and_then(|status| status.phase.as_deref());
    let label = claim.labels().get(STAGE).map(String::as_str);
    let stage = STAGES.into_iter().find(|(_, known)| Some(*known) == label).map_or(Stage::Member, |(stage, _)| stage);
    let size =
        || objects::parse_quantity(&claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?.get("storage")?.0);
    // Only a bound claim can grow.
    let is_small =
        phase == Some("Bound") && size().zip(objects::parse_quantity(wanted)).is_some_and(|(has, wants)| has < wants);
    let mark = claim.annotations().get(RESTORE).map(String::as_str);
    let restore = RESTORE_STATES.into_iter().find(|(_, known)| Some(*known) == mark).map(|(state, _)| state);
    let exists = claim.metadata.deletion_timestamp.is_none() && phase != Some("Lost");
    exists.then_some(Volume { stage, is_small, restore })
}

fn pod(set: &StatefulSet, pod: Option<&core::Pod>) -> Pod {
    let revision = set.annotations().get(REVISION);
    let is_observed = set.status.as_ref().and_then(|status| status.observed_generation) == set.metadata.generation;
    let is_current = |pod: &&core::Pod| {
        is_observed && pod.metadata.deletion_timestamp.is_none() && pod.annotations().get(REVISION) == revision
    };
    let health = pod.filter(is_current).and_then(|pod| pod.status.as_ref()).map_or(Health::Starting, health);
    Pod { revision: revision.cloned().unwrap_or_default(), health, zone: None }
}

fn health(status: &core::PodStatus) -> Health {
    let condition = |name: &str| status.conditions.iter().flatten().find(|condition| condition.type_ == name);
    if condition("Ready").is_some_and(|ready| ready.status == "True") {
        return Health::Ready;
    }
    if let Some(scheduled) = condition("PodScheduled").filter(|scheduled| scheduled.status == "False") {
        return Health::Pending(scheduled.message.clone().unwrap_or_default());
    }
    let mut containers = status.init_container_statuses.iter().chain(&status.container_statuses).flatten();
    let has_started = containers.clone().any(|container| container.name == "mks" && container.started == Some(true));
    containers.find_map(failure).map_or(if has_started { Health::Running } else { Health::Starting }, Health::Failing)
}

/// Why a container does not run: the end of its output if there is any, or else the reason from Kubernetes.
fn failure(container: &ContainerStatus) -> Option<String> {
    let state = container.state.as_ref()?;
    let waiting = state
        .waiting
        .as_ref()
        .filter(|waiting| !matches!(waiting.reason.as_deref(), None | Some("ContainerCreating" | "PodInitializing")));
    let last = || container.last_state.as_ref()?.terminated.as_ref();
    let backs_off = waiting.is_some_and(|waiting| waiting.reason.as_deref() == Some("CrashLoopBackOff"));
    let text = match state.terminated.as_ref().or_else(|| if backs_off { last() } else { None }) {
        Some(ended) if ended.exit_code == 0 => return None,
        Some(ended) => ended.message.clone().or(ended.reason.clone()),
        None => waiting?.message.clone().or(waiting?.reason.clone()),
    };
    let words = text.unwrap_or_default().split_whitespace().collect::<Vec<_>>().join(" ");
    Some(words.chars().skip(words.chars().count().saturating_sub(REASON_CHARACTERS_MAX)).collect())
}

/// The zone of the pod's Kubernetes node. `None` if there is none, or if the operator may not read Kubernetes nodes.
async fn zone(store: &Store, pod: &core::Pod) -> kube::Result<Option<String>> {
    let Some(name) = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()) else { return Ok(None) };
    match Api::<core::Node>::all(store.client.clone()).get_metadata_opt(name).await {
        Err(kube::Error::Api(status)) if status.is_forbidden() => Ok(None),
        node => Ok(node?.and_then(|node| node.labels().get("topology.kubernetes.io/zone").cloned())),
    }
}
