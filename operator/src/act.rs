//! Executes the actions of a decision, through the API server or a node's admin API.

use crate::decide::Action;
use crate::manifests::{job, objects, overlay};
use crate::names::{HIGHEST, RESTORE, RESTORE_STATES, STAGE, stage_label};
use crate::nodes;
use crate::observe::Observed;
use crate::resource::Number;
use crate::seen::Secret;
use crate::store::{Object, Store};
use anyhow::Context as _;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{self as core, PersistentVolumeClaim, Service};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::api::{DeleteParams, Preconditions};
use serde_json::{Value, json};

pub(crate) async fn act(store: &Store, observed: &Observed, action: &Action) -> anyhow::Result<()> {
    let names = &store.names;
    let storage = &store.resource.spec.storage;
    let client = || observed.client.as_ref().context("no node answers");
    match *action {
        Action::Issue(secret) => observed.secrets.issue(store, secret).await,
        Action::Record(number) => {
            let fields = json!({ "metadata": { "annotations": { HIGHEST: number.to_string() } } });
            store.patch::<core::Secret>(&names.secret(Secret::Key), fields).await
        }
        Action::CreateService(number) => store.create::<Service>(store.owned(objects::service(names, number))).await,
        Action::DeleteService(number) => delete::<Service>(store, Some(number)).await,
        Action::SetBudget(Some(pods)) if observed.seen.budget.is_some() => {
            store.patch::<PodDisruptionBudget>(&names.object(None), objects::budget(names, pods)).await
        }
        Action::SetBudget(Some(pods)) => {
            store.create::<PodDisruptionBudget>(store.owned(objects::budget(names, pods))).await
        }
        Action::SetBudget(None) => delete::<PodDisruptionBudget>(store, None).await,
        Action::CreateVolume(number, stage) => {
            store.create::<PersistentVolumeClaim>(objects::volume(names, number, stage, storage)).await
        }
        Action::Mark(number, stage) => {
            let fields = json!({ "metadata": { "labels": { STAGE: stage_label(stage) } } });
            store.patch::<PersistentVolumeClaim>(&names.object(Some(number)), fields).await
        }
        Action::Expand(number) => {
            let fields = json!({ "spec": { "resources": { "requests": { "storage": storage.size } } } });
            store.patch::<PersistentVolumeClaim>(&names.object(Some(number)), fields).await
        }
        Action::Start(number) => store.create::<StatefulSet>(stateful_set(store, observed, number)?).await,
        Action::Restart(number) => {
            let mut set = stateful_set(store, observed, number)?;
            // The API server rejects the update if the `StatefulSet`, or the readiness of its pod, changed after it was
            // read.
            set["metadata"]["resourceVersion"] = json!(observed.sets[&Some(number)].metadata.resource_version);
            store.replace::<StatefulSet>(&names.object(Some(number)), set).await
        }
        Action::Stop(number) => delete::<StatefulSet>(store, Some(number)).await,
        Action::Change(ref changes, epoch) => Ok(nodes::change(client()?, changes, epoch).await?),
        Action::AddMonitor => Ok(nodes::add_monitor(client()?).await?),
        Action::Schedule(timing) => Ok(nodes::set_schedule(client()?, timing).await?),
        Action::MarkRestore(number, state) => {
            let fields = json!({ "metadata": { "annotations": { RESTORE: RESTORE_STATES[state as usize].1 } } });
            store.patch::<PersistentVolumeClaim>(&names.object(Some(number)), fields).await
        }
        Action::StartRestore => {
            let from = store.resource.spec.restore_from.as_ref().context("the spec has no restoreFrom")?;
            let cluster = observed.seen.cluster.as_ref().context("no node answers")?;
            store.create::<Job>(store.owned(job::build(&store.template(), from, &observed.seen, &cluster.id)?)).await
        }
        Action::StopRestore => {
            // A Job that has succeeded meanwhile must stay. In the foreground, the pod ends before the Job is gone.
            let unchanged = Preconditions { resource_version: observed.job_version.clone(), uid: None };
            store.api::<Job>().delete_opt(&names.job(), &DeleteParams::foreground().preconditions(unchanged)).await?;
            Ok(())
        }
    }
}

/// Whether the action failed only because a Kubernetes object or the epoch changed after the operator read it.
pub(crate) fn is_outdated(error: &anyhow::Error) -> bool {
    let in_kubernetes = matches!(error.downcast_ref(), Some(kube::Error::Api(status)) if status.is_conflict());
    in_kubernetes || error.downcast_ref::<mks_client::Error>().is_some_and(|error| error.reason() == "STALE_PLAN")
}

fn stateful_set(store: &Store, Observed { seen, .. }: &Observed, number: Number) -> anyhow::Result<Value> {
    store.resource.spec.pod_template.iter().try_for_each(overlay::check)?;
    Ok(store.owned(objects::stateful_set(&store.names, number, &seen.revision, &store.template().of(number, seen))))
}

async fn delete<K: Object>(store: &Store, number: Option<Number>) -> anyhow::Result<()> {
    store.api::<K>().delete_opt(&store.names.object(number), &DeleteParams::background()).await?;
    Ok(())
}
