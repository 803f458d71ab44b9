//! The options that the data commands share.

use crate::flags::KEYSPACE_VARIABLE;
use crate::ui::terminal::shell_word;
use crate::ui::units;
use bytes::Bytes;
use clap::Args;
use mks_client::{Client, Durability, durability, duration, if_absent, if_present, if_revision};
use mks_proto::v1::{Condition, Key, ReadOptions, WriteOptions};
use std::time::Duration;

/// The key that a command reads or changes.
#[derive(Clone, Debug, Args)]
pub(crate) struct KeyArgs {
    /// Key; with --sort, its partition key
    key: String,
    /// Sort key: keys with the same partition key are stored in its order
    #[arg(long, value_name = "KEY", default_value = "")]
    pub(super) sort: String,
    /// Keyspace
    #[arg(long, value_name = "NAME", default_value = "default")]
    keyspace: String,
}

impl KeyArgs {
    /// The partition key and the keyspace, as a user types them in a shell.
    pub(super) fn arguments(&self) -> String {
        let key = shell_word(&self.key);
        let is_implied = self.keyspace == "default" && std::env::var_os(KEYSPACE_VARIABLE).is_none();
        if is_implied { key } else { format!("{key} --keyspace {}", self.keyspace) }
    }

    pub(super) fn key(&self) -> Key {
        Key {
            keyspace: self.keyspace.clone(),
            partition_key: Bytes::copy_from_slice(self.key.as_bytes()),
            sort_key: Bytes::copy_from_slice(self.sort.as_bytes()),
        }
    }
}

/// The options that make a repeated command take effect once.
#[derive(Clone, Debug, Default, Args)]
pub(super) struct RequestIdArgs {
    /// Idempotency key, best a UUIDv7 made just before, or 32 hex digits: a command that is repeated with it takes
    /// effect once
    #[arg(long, value_parser = units::request_id, value_name = "ID")]
    request_id: Option<[u8; 16]>,
    /// The idempotency key was sent before. Needed only for a key that is no UUIDv7
    #[arg(long, requires = "request_id")]
    retried: bool,
}

impl RequestIdArgs {
    /// A script repeats its command unchanged, so a request id marks a possible retry.
    pub(super) fn options(&self) -> WriteOptions {
        WriteOptions {
            request_id: self.request_id.map(|id| Bytes::copy_from_slice(&id)).unwrap_or_default(),
            retried: self.retried,
            may_be_first: self.request_id.is_some() && !self.retried,
            ..WriteOptions::default()
        }
    }
}

/// Options of a write. The keyspace and the node have defaults for them.
#[derive(Clone, Debug, Args)]
pub(crate) struct WriteArgs {
    /// Owners that must store the write before it is acknowledged (W)
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=255))]
    w: Option<u32>,
    /// What the write survives once it is acknowledged
    #[arg(long, value_enum)]
    durability: Option<Durability>,
    /// Longest time that the node waits for owners: 250ms, 2s
    #[arg(long, value_parser = duration, value_name = "TIME")]
    pub(crate) deadline: Option<Duration>,
    #[command(flatten)]
    id: RequestIdArgs,
    /// Use a sloppy quorum: fallback nodes store the write for owners that are down, and count towards W. A quorum read
    /// may miss the write until they have delivered it
    #[arg(long)]
    sloppy: bool,
    /// Number of zones that must store the write; a node without a zone counts as one
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=255), value_name = "ZONES")]
    node_confirms: Option<u32>,
    /// Region whose owners must store the write, or `all` for W owners in each [default: that of the node]
    #[arg(long, value_name = "NAME")]
    region: Option<String>,
}

/// The causal context option of a single-key write.
#[derive(Clone, Debug, Args)]
pub(super) struct ContextArgs {
    /// In a causal keyspace: the context that `mks get` printed. The write replaces exactly the versions that this get
    /// returned
    #[arg(long, value_parser = units::context, value_name = "TOKEN")]
    pub(super) context: Option<Bytes>,
}

/// The option that allows a write to take effect twice.
#[derive(Clone, Debug, Args)]
pub(super) struct RepeatArgs {
    /// A repeat of the write is harmless: send it as a new write if a retry can't tell whether it took effect. It may
    /// then replace a newer value
    #[arg(long)]
    idempotent: bool,
}

impl RepeatArgs {
    pub(super) fn client(&self, client: &Client) -> Client {
        if self.idempotent { client.idempotent() } else { client.clone() }
    }
}

/// The condition of a single-key write.
#[derive(Clone, Debug, Args)]
#[group(multiple = false)]
pub(super) struct ConditionArgs {
    /// Only if the key has no value. Conditions need a linearizable keyspace; the exit code is 6 if one does not hold
    #[arg(long = "if-absent", id = "if_absent")]
    absent: bool,
    /// Only if the key has a value
    #[arg(long = "if-present", id = "if_present")]
    present: bool,
    /// Only if the key's value has this revision, which `mks get` prints
    #[arg(long = "if-revision", id = "if_revision", value_parser = units::revision, value_name = "REVISION")]
    revision: Option<u64>,
}

impl ConditionArgs {
    pub(super) fn condition(&self) -> Option<Condition> {
        self.revision.map(if_revision).or(self.absent.then(if_absent)).or(self.present.then(if_present))
    }
}

impl WriteArgs {
    pub(crate) fn options(&self, ttl: Option<Duration>, context: Option<&Bytes>) -> WriteOptions {
        WriteOptions { may_be_first: false, ..self.deduplicated(ttl, context) }
    }

    /// The options of a write that nodes may deduplicate.
    pub(super) fn deduplicated(&self, ttl: Option<Duration>, context: Option<&Bytes>) -> WriteOptions {
        WriteOptions {
            context: context.cloned().unwrap_or_default(),
            w: self.w,
            durability: durability(self.durability).into(),
            deadline_ms: self.deadline.map(millis),
            ttl_ms: ttl.map(millis),
            sloppy: self.sloppy,
            node_confirms: self.node_confirms.unwrap_or_default(),
            region: self.region.clone().unwrap_or_default(),
            ..self.id.options()
        }
    }

    pub(super) const fn request_id(&self) -> Option<[u8; 16]> {
        self.id.request_id
    }
}

pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Options of a read. The keyspace and the node have defaults for them.
#[derive(Clone, Debug, Args)]
pub(crate) struct ReadArgs {
    /// Owners that must answer (R)
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=255))]
    r: Option<u32>,
    /// Number of zones that must answer; a node without a zone counts as one
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=255), value_name = "ZONES")]
    node_confirms: Option<u32>,
    /// Region whose owners must answer, or `all` for R owners in each [default: that of the node]
    #[arg(long = "region", id = "read_region", value_name = "NAME")]
    region: Option<String>,
    /// Longest time that the node waits for owners: 250ms, 2s
    #[arg(long, value_parser = duration, value_name = "TIME")]
    pub(crate) deadline: Option<Duration>,
}

impl ReadArgs {
    pub(crate) fn options(&self) -> ReadOptions {
        let node_confirms = self.node_confirms.unwrap_or_default();
        let region = self.region.clone().unwrap_or_default();
        ReadOptions {
            r: self.r,
            deadline_ms: self.deadline.map(millis),
            node_confirms,
            region,
            ..ReadOptions::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omitted_options_are_left_to_the_node() {
        let args = WriteArgs {
            w: None,
            durability: None,
            deadline: None,
            id: RequestIdArgs::default(),
            sloppy: false,
            node_confirms: None,
            region: None,
        };
        assert_eq!(args.options(None, None), WriteOptions::default());
        let args = WriteArgs { w: Some(2), deadline: Some(Duration::from_millis(7)), ..args };
        let options = args.options(Some(Duration::ZERO), Some(&Bytes::from_static(b"token")));
        assert_eq!((options.w, options.deadline_ms, options.ttl_ms), (Some(2), Some(7), Some(0)));
        assert_eq!(options.context, "token");
    }
}
