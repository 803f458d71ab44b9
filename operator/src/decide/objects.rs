//! Rules about Secrets, volumes, Services and `StatefulSet`s.

use super::{Action, Decision, Phase, nodes};
use crate::resource::{Number, Security, Spec};
use crate::seen::{MemberState, Renewal, Secret, Seen, Stage};

pub(super) fn pause(spec: &Spec, seen: &Seen) -> Option<Decision> {
    if spec.paused {
        return Some(Phase::Paused.report("the operator changes nothing while `paused` is set"));
    }
    seen.invalid.as_ref().map(|reason| Phase::InvalidSpec.report(format!("{reason}. Nothing was changed")))
}

pub(super) fn suspend(spec: &Spec, seen: &Seen) -> Option<Decision> {
    let actions = seen.pods.keys().copied().map(Action::Stop).collect();
    spec.suspended
        .then(|| Decision { actions, ..Phase::Suspended.report("all nodes are stopped, and their volumes stay") })
}

/// Does not start the nodes of a secure store without TLS. The API server refuses that change of a resource, but not a
/// new resource for the same volumes.
pub(super) fn keep_tls(spec: &Spec, seen: &Seen) -> Option<Decision> {
    let certified = seen.nodes().find(|number| seen.secrets.contains_key(&Secret::Node(*number)))?;
    let message = format!(
        "`security` is None, but the Secret NAME-node-{certified} shows that this store has TLS. No node was started. \
         Delete this resource, and apply it with its earlier `security`. If an earlier store has left the Secret, \
         delete the Secret"
    );
    (spec.security == Security::None).then(|| Phase::InvalidSpec.report(message))
}

/// Creates the cluster key and the CA for a new store, and reports their loss for an existing store.
///
/// With a new key or CA, restarted nodes could not reach the others, and node 1 might bootstrap a second cluster.
pub(super) fn require_keys(spec: &Spec, seen: &Seen) -> Option<Decision> {
    let needed = [Some((Secret::Key, "key")), (spec.security == Security::Managed).then_some((Secret::Ca, "ca"))];
    let (secret, suffix) = needed.into_iter().flatten().find(|(secret, _)| !seen.secrets.contains_key(secret))?;
    if seen.was_bootstrapped() {
        let mut message = format!("the Secret NAME-{suffix} is missing, and the store has data. Restore the Secret");
        if secret == Secret::Ca && seen.cluster_id.is_none() {
            message += ". If the store never had TLS, delete this resource, and apply it with `security: None`";
        }
        return Some(Phase::KeyLost.report(message));
    }
    Phase::Forming.act("creating the keys", [Action::Issue(secret)])
}

/// Reports that all volumes with data are gone, or that the nodes belong to another cluster.
pub(super) fn report_lost_data(_: &Spec, seen: &Seen) -> Option<Decision> {
    let again = "To begin with an empty store, delete this resource and all its volumes, then apply it again";
    if let (Some(expected), Some(cluster)) = (&seen.cluster_id, &seen.cluster)
        && *expected != cluster.id
    {
        return Some(
            Phase::DataLost.report(format!("the nodes belong to cluster {}, not to {expected}. {again}", cluster.id)),
        );
    }
    let has_none = seen.was_bootstrapped() && seen.volumes_in(&[Stage::Member]).next().is_none();
    has_none.then(|| Phase::DataLost.report(format!("all volumes with data are gone. Restore them. {again}")))
}

/// Creates all volumes of a new store before any node starts. Once a volume is in use, a missing volume therefore
/// counts as lost, and is never created again.
pub(super) fn bootstrap(spec: &Spec, seen: &Seen) -> Option<Decision> {
    let missing =
        (1..=spec.size as Number).filter(|number| !seen.was_bootstrapped() && !seen.volumes.contains_key(number));
    let created = missing.map(|number| Action::CreateVolume(number, Stage::Prepared));
    let marked = seen.volumes_in(&[Stage::Prepared]).map(|number| Action::Mark(number, Stage::Member));
    Phase::Forming.act("creating the volumes", created).or_else(|| Phase::Forming.act("creating the nodes", marked))
}

/// Stops nodes that have left the cluster. The volume is marked as retired first. Otherwise the operator would start
/// the node again while no other node responds.
pub(super) fn retire(_: &Spec, seen: &Seen) -> Option<Decision> {
    let is_removed = |number: &Number| seen.cluster.as_ref().is_some_and(|cluster| cluster.removed.contains(number));
    let is_retired = |number: &Number| match seen.volumes.get(number) {
        Some(volume) => volume.stage == Stage::Retired,
        None => is_removed(number),
    };
    let marked = seen.nodes().filter(is_removed).map(|number| Action::Mark(number, Stage::Retired));
    let stopped = seen.pods.keys().copied().filter(is_retired).map(Action::Stop);
    let unnamed = seen.services.iter().flatten().copied().filter(is_retired).map(Action::DeleteService);
    Phase::Scaling.act("stopping nodes that have left; their volumes stay", marked.chain(stopped).chain(unnamed))
}

/// Renews a certificate that is due, even while a lost disk or a missing certificate waits for the user.
pub(super) fn renew(_: &Spec, seen: &Seen) -> Option<Decision> {
    let (secret, _) = seen.secrets.iter().find(|(_, renewal)| **renewal == Renewal::Due)?;
    Phase::Updating.act("renewing certificates", [Action::Issue(*secret)])
}

/// Reports lost volumes, and does not create them again. The cluster would reject an empty node with an old number, and
/// only the user knows whether the disk can be restored.
pub(super) fn report_lost_disks(spec: &Spec, seen: &Seen) -> Option<Decision> {
    let members = seen.cluster.iter().flat_map(|cluster| &cluster.members);
    let holders = members.filter(|(_, member)| member.state != MemberState::Dead).map(|(number, _)| number);
    let is_lost = |number: &Number| !seen.volumes.contains_key(number) && !spec.lost.contains(number);
    let mut lost: Vec<_> = seen.pods.keys().chain(holders).copied().filter(is_lost).collect();
    lost.sort_unstable();
    lost.dedup();
    let message = format!(
        "the volume of {} is gone. Restore it, or add the number to `lost`: then a new node gets its data from the \
         other copies",
        nodes(&lost)
    );
    (!lost.is_empty()).then(|| Phase::DiskLost.report(message))
}

/// Creates missing certificates, Services and pods. Services come before pods, so that no node looks up a DNS name
/// that does not exist yet. Clients get their Service only when no restore is pending.
pub(super) fn create_missing(spec: &Spec, seen: &Seen) -> Option<Decision> {
    let phase = if seen.cluster_id.is_some() { Phase::Updating } else { Phase::Forming };
    let users = [Some(Secret::Admin), (spec.security == Security::Managed).then_some(Secret::Monitor)];
    let needed = users.into_iter().flatten().chain(seen.nodes().map(Secret::Node));
    let missing: Vec<_> =
        needed.filter(|secret| spec.security != Security::None && !seen.secrets.contains_key(secret)).collect();
    if let (Security::External, Some(secret)) = (spec.security, missing.first()) {
        let (name, uri) = match secret {
            Secret::Node(number) => (format!("node-{number}"), format!("mks:node:{number}")),
            _ => ("admin".to_owned(), "mks:user:admin".to_owned()),
        };
        let message = format!("create the Secret NAME-{name} with tls.crt, tls.key and ca.crt, for the URI {uri}");
        return Some(Phase::SecretMissing.report(message));
    }
    let services = (!seen.awaits_restore()).then_some(None).into_iter().chain(seen.nodes().map(Some));
    let services = services.filter(|service| !seen.services.contains(service));
    let started = seen.nodes().filter(|number| !seen.pods.contains_key(number) && !spec.lost.contains(number));
    let recorded = seen.nodes().next_back().filter(|last| *last > seen.highest).map(Action::Record);
    let actions =
        recorded.into_iter().chain(missing.into_iter().map(Action::Issue)).chain(services.map(Action::CreateService));
    phase.act("creating pods, Services and certificates", actions.chain(started.map(Action::Start)))
}

pub(super) fn expand(_: &Spec, seen: &Seen) -> Option<Decision> {
    let small = seen.nodes().filter(|number| seen.volumes[number].is_small);
    Phase::Updating.act("expanding the volumes", small.map(Action::Expand))
}
