//! The observed state of a store: all inputs of a decision except the spec. Each pass reads the objects from the API
//! server, never from a cache. The cluster state that the nodes report may be stale.

use crate::resource::{Number, Timing};
use std::collections::{BTreeMap, BTreeSet};

/// The state of one store, as a reconcile pass observed it.
#[derive(Clone, Debug, Default)]
pub struct Seen {
    /// Why the spec is invalid, if it is.
    pub invalid: Option<String>,
    /// The digest of the user's pod settings, then a hyphen and the digest of the backup target if there is one. A pod
    /// with another revision is outdated.
    pub revision: String,
    /// The id of the cluster in the status.
    pub cluster_id: Option<String>,
    /// The Secrets that exist.
    pub secrets: BTreeMap<Secret, Renewal>,
    /// The highest number of any node that has ever started.
    pub highest: Number,
    /// The Services that exist, by node number. `None` is the Service for clients.
    pub services: BTreeSet<Option<Number>>,
    /// `minAvailable` of the `PodDisruptionBudget`, if that exists. Zero if the budget has no such number.
    pub budget: Option<usize>,
    /// The number of ready pods that Kubernetes is about to delete, because their `StatefulSet` has changed or is gone.
    pub ending_pods: usize,
    /// The volumes that exist and are not being deleted.
    pub volumes: BTreeMap<Number, Volume>,
    /// Numbers of volumes that are being deleted, or whose disk is gone.
    pub lost_volumes: BTreeSet<Number>,
    /// The `StatefulSet` of each node.
    pub pods: BTreeMap<Number, Pod>,
    /// The nodes whose `StatefulSet` was written by another version of the operator.
    pub inherited: BTreeSet<Number>,
    /// The cluster state. `None` if no node responds, or the cluster has not formed.
    pub cluster: Option<Cluster>,
    /// The Job that restores a backup. It is read only while the store awaits its restore.
    pub job: Option<Job>,
    /// The digest of the user's settings for the Job. A Job with another revision is outdated.
    pub restore_revision: String,
    /// What is wrong with a Secret that `spec.restoreFrom` names.
    pub restore_secrets_problem: Option<String>,
    /// What is wrong with a Secret that `spec.backup` names.
    pub backup_secrets_problem: Option<String>,
}

/// The digest of the backup target in a [`Seen::revision`].
#[must_use]
pub fn target_of(revision: &str) -> Option<&str> {
    revision.split_once('-').map(|(_, target)| target)
}

/// A Secret of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Secret {
    /// The cluster key.
    Key,
    /// The certificate authority.
    Ca,
    /// The certificate of the user `admin`, which the operator uses too.
    Admin,
    /// The certificate of the user `monitor`, for Prometheus.
    Monitor,
    /// The certificate of a node.
    Node(Number),
}

/// Whether a certificate must be renewed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renewal {
    /// The certificate needs no renewal, or the operator does not manage it.
    NotDue,
    /// The certificate expires soon, or its CA was renewed.
    Due,
}

/// A `PersistentVolumeClaim`. The claim outlives the resource, so it stores the lifecycle stage of its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Volume {
    /// The stage in the claim's label.
    pub stage: Stage,
    /// Whether the claim requests less than `storage.size`.
    pub is_small: bool,
    /// The state in the claim's annotation. `None` in a store that was created without `restoreFrom`.
    pub restore: Option<Restore>,
}

/// The state of the restore with which a store begins. It never returns to `Pending`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Restore {
    /// The store has neither a Service for clients nor a schedule of backups.
    Pending,
    /// The user has removed `restoreFrom` before the Job succeeded.
    Cancelled,
    /// The Job has succeeded.
    Done,
}

/// The Job that runs `mks restore`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Job {
    /// The id of the cluster for which the Job was created.
    pub cluster: String,
    /// The [`Seen::restore_revision`] with which the Job was created.
    pub revision: String,
    pub state: JobState,
    /// Whether the Job is being deleted. It exists until its pod has ended.
    pub is_ending: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobState {
    /// The pod starts or runs.
    Active,
    /// The pod can't start or its command has failed, for the given reason.
    Failing(String),
    Succeeded,
}

/// The lifecycle stages of a volume, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// The volume is for a cluster that is not bootstrapped yet. No pod has used it.
    Prepared,
    /// The volume's node may have joined, but has no data.
    New,
    /// The volume may have data of the cluster.
    Member,
    /// The volume's node never starts again.
    Retired,
}

/// The `StatefulSet` of one node, with its one pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pod {
    /// The [`Seen::revision`] that the `StatefulSet` was last updated to.
    pub revision: String,
    /// The health of the pod that has the `StatefulSet`'s revision.
    pub health: Health,
    /// The zone of the pod's Kubernetes node. It is read only for a member that has no zone yet.
    pub zone: Option<String>,
}

/// The state of a node's pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Health {
    /// The pod is being created or replaced.
    Starting,
    /// The pod can't be scheduled, for the given reason.
    Pending(String),
    /// A container can't start or has exited, for the given reason.
    Failing(String),
    /// The node runs, and is not ready.
    Running,
    /// The node serves.
    Ready,
}

/// The cluster, as the node with the latest epoch log reports it.
#[derive(Clone, Debug, Default)]
pub struct Cluster {
    /// The cluster id, as 32 hex digits.
    pub id: String,
    /// The observed epoch. The cluster rejects the operator's membership changes once its epoch differs.
    pub epoch: u64,
    /// The leader of the epoch log.
    pub leader: Option<Number>,
    pub members: BTreeMap<Number, Member>,
    /// Nodes that have left or were replaced.
    pub removed: BTreeSet<Number>,
    /// What the membership change in progress waits for, if there is one.
    pub moving: Option<String>,
    /// The largest N of a keyspace.
    pub copies: usize,
    /// Whether every member has responded, reaches all other members, and has no pending hints or repairs.
    pub is_stable: bool,
    /// Whether every partition has a quorum.
    pub serves: bool,
    /// Whether the store uses TLS, and has no user `monitor` yet.
    pub lacks_monitor: bool,
    /// The schedule of backups that the operator manages. Schedules of other targets belong to the user.
    pub schedule: Option<Schedule>,
    /// The keyspaces that a restore has closed to clients.
    pub closed: Vec<ClosedKeyspace>,
}

/// A schedule of backups, with its latest results.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Schedule {
    pub timing: Timing,
    /// The name of the latest complete backup, and when it began in Unix milliseconds.
    pub last: Option<(String, u64)>,
    /// Why the latest attempt failed. `None` if it succeeded.
    pub failure: Option<String>,
}

/// A keyspace that has `done` of the `total` objects of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClosedKeyspace {
    pub backup: String,
    pub done: u64,
    pub total: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The member's state in the epoch log.
    pub state: MemberState,
    /// Whether the member responds to gossip.
    pub is_alive: bool,
    pub has_zone: bool,
}

/// The state of a member in the epoch log. It mirrors the enum Standing of admin.proto.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberState {
    /// The member owns no partitions yet.
    Joining,
    /// The member owns its share of the partitions.
    Up,
    /// The member is handing over its data.
    Leaving,
    /// The member was declared dead.
    Dead,
}

impl Seen {
    /// The numbers of the volumes in these stages.
    pub fn volumes_in(&self, stages: &'static [Stage]) -> impl DoubleEndedIterator<Item = Number> {
        self.volumes.iter().filter(|(_, volume)| stages.contains(&volume.stage)).map(|(number, _)| *number)
    }

    /// The nodes that have a volume, and should run.
    pub fn nodes(&self) -> impl DoubleEndedIterator<Item = Number> {
        self.volumes_in(&[Stage::New, Stage::Member])
    }

    /// The latest state of the restore that any volume records.
    #[must_use]
    pub fn restore(&self) -> Option<Restore> {
        self.volumes.values().filter_map(|volume| volume.restore).max()
    }

    /// Whether the store was created for a backup, and does not have it yet.
    #[must_use]
    pub fn awaits_restore(&self) -> bool {
        self.restore() == Some(Restore::Pending)
    }

    /// Whether a node of this store may ever have run.
    #[must_use]
    pub fn was_bootstrapped(&self) -> bool {
        let was_used = self.volumes.values().any(|volume| volume.stage != Stage::Prepared);
        was_used || self.cluster_id.is_some() || !self.pods.is_empty()
    }
}

impl Cluster {
    /// The members in the given state, in ascending order.
    #[must_use]
    pub fn with(&self, state: MemberState) -> Vec<Number> {
        self.members.iter().filter(|(_, member)| member.state == state).map(|(number, _)| *number).collect()
    }
}
