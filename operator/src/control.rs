//! The reconcile loop. It runs a pass over a store when the resource or one of its `StatefulSet`s changes, and
//! periodically.

pub use crate::store::Defaults;

use crate::act::{act, is_outdated};
use crate::decide::{Action, Decision, Phase, next};
use crate::metrics::Metrics;
use crate::names::STORE;
use crate::observe::{Observed, observe};
use crate::resource::MyKeyStore;
use crate::status;
use crate::store::{Object, Store};
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use k8s_openapi::api::apps::v1::StatefulSet;
use kube::api::{Patch, PatchParams};
use kube::runtime::controller::{self, Controller};
use kube::runtime::events::{Event, EventType, Recorder};
use kube::runtime::watcher;
use kube::{Api, Client, Resource as _, ResourceExt as _};
use serde_json::json;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

/// The pause between two passes while a change is in progress.
const PAUSE_BUSY: Duration = Duration::from_secs(1);
const PAUSE_FAILING: Duration = Duration::from_secs(3);
const PAUSE_IDLE: Duration = Duration::from_secs(15);
/// Changes that follow each other within this time trigger a single pass.
const DEBOUNCE: Duration = Duration::from_millis(200);
const CONCURRENT_STORES_MAX: u16 = 8;
/// The API server rejects an event whose note is longer than 1 kB.
const NOTE_BYTES_MAX: usize = 1_000;

struct Context {
    client: Client,
    defaults: Defaults,
    metrics: Metrics,
}

/// Reconciles the stores in `namespaces`, or in all namespaces if the list is empty. Runs until the future is dropped.
pub async fn run(client: Client, namespaces: &[String], defaults: Defaults, metrics: Metrics) {
    let context = Arc::new(Context { client, defaults, metrics });
    let scopes = namespaces.iter().map(|name| Some(name.as_str())).chain(namespaces.is_empty().then_some(None));
    join_all(scopes.map(|scope| {
        Controller::new(api::<MyKeyStore>(&context.client, scope), watcher::Config::default())
            .owns(api::<StatefulSet>(&context.client, scope), watcher::Config::default().labels(STORE))
            .with_config(controller::Config::default().debounce(DEBOUNCE).concurrency(CONCURRENT_STORES_MAX))
            .run(reconcile, |_, never, _| match *never {}, Arc::clone(&context))
            .for_each(async |result| {
                if let Err(controller::Error::QueueError(error)) = result {
                    tracing::warn!(%error, "can't watch the stores; is the CRD installed, and does the operator have \
                                            its RBAC roles?");
                }
            })
    }))
    .await;
}

fn api<K: Object>(client: &Client, namespace: Option<&str>) -> Api<K> {
    namespace.map_or_else(|| Api::all(client.clone()), |namespace| Api::namespaced(client.clone(), namespace))
}

async fn reconcile(cached: Arc<MyKeyStore>, context: Arc<Context>) -> Result<controller::Action, Infallible> {
    let pause = pass(&cached, &context).await.unwrap_or_else(|error| {
        context.metrics.errors.inc();
        tracing::warn!(
            namespace = cached.namespace(),
            store = cached.name_any(),
            "a reconciliation has failed, and will be retried: {error:#}"
        );
        PAUSE_FAILING
    });
    Ok(controller::Action::requeue(pause))
}

/// Reconciles one store and writes its status. Returns the pause before the next pass.
async fn pass(cached: &MyKeyStore, context: &Context) -> anyhow::Result<Duration> {
    let stores = api::<MyKeyStore>(&context.client, cached.namespace().as_deref());
    let resource = stores.get_opt(&cached.name_any()).await?;
    let Some(resource) = resource.filter(|resource| resource.metadata.deletion_timestamp.is_none()) else {
        return Ok(PAUSE_IDLE);
    };
    let store = Store::new(resource, context.client.clone(), &context.defaults);
    let observed = observe(&store).await?;
    let mut decision = next(&store.resource.spec, &observed.seen);
    if let (Phase::Degraded | Phase::Forming, Some(query_error)) = (decision.phase, &observed.query_error) {
        decision.message = format!("{}: {}", decision.message, query_error.replace("\n ", ""));
    }
    let decision = execute(&store, &observed, decision, context).await;
    context.metrics.passes.get_or_create(&[("phase", format!("{:?}", decision.phase))]).inc();
    let status = status::of(&store, &observed.seen, &decision);
    if status != store.resource.status {
        // With the uid, the status of a deleted resource can't reach a new one of the same name.
        let patch = Patch::Merge(json!({ "metadata": { "uid": store.resource.uid() }, "status": status }));
        stores.patch_status(&store.names.store, &PatchParams::default(), &patch).await?;
    }
    let has_acted = !decision.actions.is_empty();
    if status.phase != store.resource.status.phase || has_acted && status.message != store.resource.status.message {
        tracing::info!(
            namespace = store.names.namespace,
            store = store.names.store,
            phase = status.phase,
            "{}",
            status.message
        );
        let is_degraded = status.conditions.iter().any(|one| one.type_ == "Degraded" && one.status == "True");
        let type_ = if is_degraded { EventType::Warning } else { EventType::Normal };
        let note = Some(status.message[..status.message.floor_char_boundary(NOTE_BYTES_MAX)].to_owned());
        let event = Event { type_, reason: status.phase, note, action: "Reconcile".into(), secondary: None };
        // A reused recorder would count this event as a repeat of an earlier one, and drop its message.
        Recorder::new(context.client.clone(), "mks-operator".into())
            .publish(&event, &store.resource.object_ref(&()))
            .await?;
    }
    Ok(match decision.phase {
        phase if phase.needs_attention() => PAUSE_FAILING,
        _ if has_acted => DEBOUNCE,
        phase if phase.is_progress() => PAUSE_BUSY,
        _ => PAUSE_IDLE,
    })
}

/// Executes the actions of `decision` in order. Returns `decision`, or the phase `ActionFailed` if an action fails.
///
/// An action that is rejected as outdated skips the remaining actions, and is not a failure.
async fn execute(store: &Store, observed: &Observed, decision: Decision, context: &Context) -> Decision {
    for action in &decision.actions {
        tracing::debug!(namespace = store.names.namespace, store = store.names.store, ?action);
        match act(store, observed, action).await {
            Ok(()) => _ = context.metrics.actions.inc(),
            Err(error) if is_outdated(&error) => break,
            Err(error) => {
                let step = if matches!(action, Action::SetBudget(_)) {
                    "setting the disruption budget"
                } else {
                    &decision.message
                };
                let cause = match error.downcast_ref() {
                    Some(kube::Error::Api(status)) => status.message.clone(),
                    _ => error.to_string(),
                };
                let message = format!("{step} has failed, and is tried again: {cause}");
                return Decision { phase: Phase::ActionFailed, message, actions: Vec::new() };
            }
        }
    }
    decision
}
