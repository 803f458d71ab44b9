//! All that a decision depends on, besides the spec. Each pass reads the objects from the API server, and never from a
//! cache. The answer of the nodes may be out of date.

use crate::resource::Number;
use std::collections::{BTreeMap, BTreeSet};

/// One store, as a pass has found it.
#[derive(Clone, Debug, Default)]
pub struct Seen {
    /// Why the spec can't be used.
    pub invalid: Option<String>,
    /// The digest of all that the user says about pods.
    pub revision: String,
    /// The id of the cluster in the status.
    pub cluster_id: Option<String>,
    /// The Secrets that exist.
    pub secrets: BTreeMap<Secret, Freshness>,
    /// No node with a higher number has ever started.
    pub highest: Number,
    /// The Services that exist: those of nodes, and `None` for that of clients.
    pub services: BTreeSet<Option<Number>>,
    /// Whether the `PodDisruptionBudget` exists.
    pub has_budget: bool,
    /// The volumes that exist and are not being deleted.
    pub volumes: BTreeMap<Number, Volume>,
    /// Numbers of volumes that are being deleted, or whose disk is gone.
    pub vanishing: BTreeSet<Number>,
    /// The `StatefulSet` of each node.
    pub pods: BTreeMap<Number, Pod>,
    /// `None`: no node answers, or the cluster has not formed.
    pub cluster: Option<Cluster>,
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
pub enum Freshness {
    /// It is good, or not the operator's to renew.
    Fresh,
    /// It expires soon, or its CA was renewed.
    Due,
}

/// A `PersistentVolumeClaim`. It outlives the resource, so it records how far its node has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Volume {
    /// From its annotation.
    pub stage: Stage,
    /// It requests less than `storage.size`.
    pub is_small: bool,
}

/// The stages of a volume, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// It is for a cluster that is not founded yet, and no pod has used it.
    Prepared,
    /// Its node may have joined, and has no data.
    New,
    /// It may have data of the cluster.
    Member,
    /// Its node never starts again.
    Retired,
}

/// The `StatefulSet` of one node, with its one pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pod {
    /// That of the `StatefulSet`: see [`Seen::revision`].
    pub revision: String,
    /// Of the pod with that revision.
    pub health: Health,
    /// The zone of its Kubernetes node, if that is known and the member has none.
    pub zone: Option<String>,
}

/// How far a pod has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Health {
    /// It is being created or replaced.
    Starting,
    /// It has no Kubernetes node, for this reason.
    Pending(String),
    /// Its container can't start or has ended, for this reason.
    Failing(String),
    /// The node runs, and is not ready.
    Running,
    /// The node serves.
    Ready,
}

/// The cluster, as the node with the latest epoch log reports it.
#[derive(Clone, Debug, Default)]
pub struct Cluster {
    /// 32 hex digits.
    pub id: String,
    /// A change of the members is refused if the epoch is no longer this one.
    pub epoch: u64,
    /// The leader of the epoch log.
    pub leader: Option<Number>,
    /// All members.
    pub members: BTreeMap<Number, Member>,
    /// Nodes that have left or were replaced.
    pub removed: BTreeSet<Number>,
    /// What a change of the members waits for.
    pub moving: Option<String>,
    /// The largest N of a keyspace.
    pub copies: usize,
    /// Each member has answered, reaches all others, and keeps no hints.
    pub is_calm: bool,
    /// Each partition has a quorum.
    pub serves: bool,
    /// The cluster has users, and `monitor` is not among them.
    pub lacks_monitor: bool,
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// What the epoch log says.
    pub standing: Standing,
    /// It answers gossip.
    pub is_alive: bool,
    /// Whether it has a zone.
    pub has_zone: bool,
}

/// See `Standing` in admin.proto.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It owns nothing yet.
    Joining,
    /// It owns its share.
    Up,
    /// It hands over its data.
    Leaving,
    /// It was declared dead.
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

    /// Whether a node of this store may ever have run.
    #[must_use]
    pub fn was_founded(&self) -> bool {
        let was_used = self.volumes.values().any(|volume| volume.stage != Stage::Prepared);
        was_used || self.cluster_id.is_some() || !self.pods.is_empty()
    }
}

impl Cluster {
    /// The members with this standing, in the order of their numbers.
    #[must_use]
    pub fn with(&self, standing: Standing) -> Vec<Number> {
        self.members.iter().filter(|(_, member)| member.standing == standing).map(|(number, _)| *number).collect()
    }
}
