//! The status of a resource after a pass.

use crate::decide::{Decision, Phase};
use crate::resource::{BackupStatus, Status};
use crate::seen::{Health, Schedule, Seen};
use crate::store::Store;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::Timestamp;

/// Phases that end while pods are still starting. The status keeps such a phase instead of reporting `Degraded`.
const STARTS_PODS: [Phase; 3] = [Phase::Forming, Phase::Restarting, Phase::Updating];

pub(crate) fn of(store: &Store, seen: &Seen, decision: &Decision) -> Status {
    let before = &store.resource.status;
    let generation = store.resource.metadata.generation;
    let continued =
        STARTS_PODS.into_iter().find(|phase| decision.phase == Phase::Degraded && format!("{phase:?}") == before.phase);
    let phase = continued.unwrap_or(decision.phase);
    let reason = format!("{phase:?}");
    let message = decision.message.replace("NAME-", &format!("{}-", store.names.store));
    let condition = |(name, holds): (&str, bool)| {
        let status = if holds { "True" } else { "False" };
        let unchanged = before.conditions.iter().find(|known| known.type_ == name && known.status == status);
        Condition {
            type_: name.to_owned(),
            status: status.to_owned(),
            last_transition_time: unchanged
                .map_or_else(|| Time(Timestamp::now()), |known| known.last_transition_time.clone()),
            observed_generation: generation,
            reason: reason.clone(),
            message: message.clone(),
        }
    };
    let conditions = [
        ("Ready", phase == Phase::Available),
        ("Available", seen.cluster.as_ref().is_some_and(|cluster| cluster.serves) && !seen.awaits_restore()),
        ("Rollout", phase.is_progress()),
        ("Degraded", phase.needs_attention()),
    ];
    Status {
        observed_generation: generation,
        conditions: conditions.map(condition).into(),
        phase: reason,
        message,
        cluster: seen.cluster_id.clone().or_else(|| Some(seen.cluster.as_ref()?.id.clone())),
        image: Some(store.image.clone()),
        nodes: seen.pods.keys().copied().collect(),
        size: seen.pods.len(),
        ready: seen.pods.values().filter(|pod| pod.health == Health::Ready).count(),
        selector: store.names.query(),
        // While no node answers, the user needs the name of the last backup most.
        backup: seen.cluster.as_ref().map_or_else(|| before.backup.clone(), |one| one.schedule.as_ref().map(backup)),
        restore: seen.restore().map(|state| format!("{state:?}")),
    }
}

fn backup(schedule: &Schedule) -> BackupStatus {
    let (last, began_ms) = schedule.last.clone().unzip();
    // The API server stores whole seconds.
    let last_time = began_ms.and_then(|ms| Timestamp::from_second(i64::try_from(ms / 1_000).ok()?).ok()).map(Time);
    BackupStatus { last, last_time, failure: schedule.failure.clone() }
}
