//! The limits of a node. A request that exceeds a limit fails with an error, so that no queue grows without bound.

use crate::model::trail::TRAIL_MAX;

/// The limits of one node, as set in the `[limits]` section of the configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum size of a partition key or a sort key, in bytes.
    pub key_bytes_max: usize,
    /// Maximum size of a value, in bytes.
    pub value_bytes_max: usize,
    /// Maximum number of items in a batch.
    pub batch_items_max: usize,
    /// Maximum size of all keys and values of a batch, in bytes.
    pub batch_bytes_max: usize,
    /// Maximum number of operations that this node coordinates at the same time. As many may wait to start.
    pub operations_max: usize,
    /// The memory budget of [admission](crate::admission) for the values of running requests, in bytes.
    pub operations_bytes_max: usize,
    /// The cost of the requests of one flow that may run however slow they are. It is no setting: only tests lower it.
    pub window_min: u64,
    /// Deadline of a request that specifies none, in milliseconds.
    pub deadline_default_ms: u64,
    /// Maximum deadline of a request, in milliseconds.
    pub deadline_max_ms: u64,
    /// Maximum time that a read waits for its quorum before it queries all owners (hedging), in milliseconds. The
    /// actual delay is twice that of the fastest quorum. On long links it is at least two round trips.
    pub hedge_after_ms: u64,
    /// Minimum time that a read waits before it queries all owners (hedging), in milliseconds.
    pub hedge_after_min_ms: u64,
    /// How long a sloppy write waits for an owner before it uses a fallback node, in milliseconds.
    pub fallback_after_ms: u64,
    /// Maximum number of request ids that a coordinator caches to deduplicate retried writes.
    pub request_ids_max: usize,
    /// Maximum number of first attempts that a linearizable key remembers. It is no setting: only tests lower it.
    pub trail_writes_max: usize,
    /// How long a Paxos proposer may use the promise for a key's next write, in milliseconds. Its ballot becomes the
    /// timestamp of that write, so it should not be much older. It is no setting: only tests lower it.
    pub promise_kept_ms: u64,
    /// Maximum offset between the wall clocks of two nodes, in milliseconds. A clock with a larger offset counts as
    /// wrong.
    pub clock_offset_max_ms: u64,
    /// Maximum number of disk operations queued on this node. At the limit, the node rejects reads and writes of its
    /// records, from peers and from its own clients.
    pub disk_jobs_max: usize,
    /// Maximum number of messages from a later epoch that this node buffers until it reaches that epoch.
    pub early_messages_max: usize,
    /// How often anti-entropy compares each partition with each of its other owners, in milliseconds.
    pub sync_period_ms: u64,
    /// Maximum number of anti-entropy sessions that this node runs at the same time.
    pub sync_sessions_max: usize,
    /// Maximum number of anti-entropy requests from peers that this node serves at the same time.
    pub sync_served_max: usize,
    /// The percentage of its rate that background work keeps while clients wait all the time. 100: it never slows.
    pub background_percent_min: u8,
    /// Bytes per second that this node's anti-entropy sessions may read, send and receive.
    pub sync_bytes_per_second: u64,
    /// Approximate size limit of an anti-entropy message, in bytes. One record or the digests of one bucket may exceed
    /// it.
    pub sync_message_bytes_max: usize,
    /// Maximum number of requests in one anti-entropy session.
    pub sync_steps_max: u32,
    /// Timeout of anti-entropy requests and hint deliveries, in milliseconds. After it, the session ends or the hint is
    /// sent again.
    pub sync_answer_ms: u64,
    /// How long a partition must have no writes before anti-entropy compares its records of the current epoch, in
    /// milliseconds.
    pub sync_quiet_ms: u64,
    /// How often this node checks all its records for corruption (scrub), in milliseconds.
    pub scrub_period_ms: u64,
    /// Bytes per second that the scrub reads. Zero: the scrub runs only on request.
    pub scrub_bytes_per_second: u64,
    /// Maximum number of lingering operations, which have replied to their client and still wait for slow owners.
    pub lingering_max: usize,
    /// Maximum bytes of values held by all operations that have replied to their client and still wait for slow owners.
    pub lingering_bytes_max: usize,
    /// How long a read keeps waiting for slow owners after it has replied to the client, in milliseconds. The wait lets
    /// read repair cover those owners too. This value is also the timeout of a read repair.
    pub repair_after_ms: u64,
    /// Maximum number of read repairs in flight. Further differences are left to later reads.
    pub repairs_max: usize,
    /// Maximum size of the values of all read repairs in flight, in bytes.
    pub repairs_bytes_max: usize,
    /// How long after replying to the client the coordinator waits for an owner before it stores a hint, in
    /// milliseconds.
    pub hint_after_ms: u64,
    /// Maximum size of the keys and values of the hints for one owner, in bytes. Further hints are dropped, and
    /// anti-entropy repairs the owner.
    pub hint_bytes_per_owner_max: u64,
    /// Maximum total size of the hints that this node stores, in bytes.
    pub hint_bytes_max: u64,
    /// Maximum number of hints in flight to one owner.
    pub hint_window_max: usize,
    /// Maximum size of the hints in flight to one owner, in bytes. A single hint may exceed it.
    pub hint_window_bytes_max: usize,
    /// Delay before this node sends stored hints to their owner, in milliseconds. It applies to the first attempt, and
    /// to retries after a refusal or a lost connection.
    pub hint_retry_ms: u64,
    /// Maximum number of entries in this node's list of missed writes that anti-entropy must repair. If the list
    /// overflows, all partitions are repaired.
    pub needs_sync_max: usize,
    /// Delay before this node retries a failed step of a partition move, or an unconfirmed Raft proposal, in
    /// milliseconds.
    pub move_retry_ms: u64,
    /// How long to keep a partition's data after handing it over, in milliseconds, so that regaining it is cheap. Up to
    /// 25% of jitter is added. Low disk space ends the wait early.
    pub move_keep_ms: u64,
    /// Duration of the first quarantine of a plugin that failed too often, in milliseconds.
    pub plugin_pause_ms: u64,
    /// Maximum number of keyspace scans that this node serves at the same time, summed over all clients.
    pub scans_max: usize,
    /// Bytes per second that all clients' keyspace scans on this node may read together. Zero: no limit.
    pub scan_bytes_per_second: u64,
    /// Maximum number of watched partitions, summed over all watches of this node's clients. This value also limits the
    /// number of watch requests that wait at this node for a change.
    pub watched_partitions_max: usize,
    /// Memory limit of the log of recent changes, in bytes. A watcher that falls behind the log must reread all its
    /// keys.
    pub change_log_bytes_max: usize,
    /// Maximum number of records that an owner reads at once for a range or a scan.
    pub page_records_max: u32,
    /// Approximate size limit of a page of a range or a scan, in bytes. A single item may exceed it.
    pub page_bytes_max: usize,
    /// Whether this node takes part in tombstone GC. Tombstone GC runs only if all nodes take part.
    pub tombstone_gc: bool,
}

/// The limits that a running node can change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rates {
    pub sync_bytes_per_second: u64,
    pub scrub_bytes_per_second: u64,
    pub background_percent_min: u8,
}

impl Limits {
    #[must_use]
    pub const fn rates(&self) -> Rates {
        let Self { sync_bytes_per_second, scrub_bytes_per_second, background_percent_min, .. } = *self;
        Rates { sync_bytes_per_second, scrub_bytes_per_second, background_percent_min }
    }

    /// Lets hints take a twentieth of a disk that has `disk_bytes` for the store, unless their limits were changed.
    #[must_use]
    pub fn with_hints_for_disk(self, disk_bytes: u64) -> Self {
        let of_hints = |limits: &Self| [limits.hint_bytes_per_owner_max, limits.hint_bytes_max];
        let share = if of_hints(&self) == of_hints(&Self::default()) { disk_bytes / 20 } else { 0 };
        let [hint_bytes_per_owner_max, hint_bytes_max] = of_hints(&self).map(|bytes| bytes.max(share));
        Self { hint_bytes_per_owner_max, hint_bytes_max, ..self }
    }

    pub const fn set_rates(&mut self, rates: Rates) {
        self.sync_bytes_per_second = rates.sync_bytes_per_second;
        self.scrub_bytes_per_second = rates.scrub_bytes_per_second;
        self.background_percent_min = rates.background_percent_min;
    }

    /// How long a write that one owner has acknowledged may still be in flight to the other owners, in microseconds.
    #[must_use]
    pub const fn in_flight_us(&self) -> u64 {
        (self.deadline_max_ms + self.sync_answer_ms) * 1_000
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            key_bytes_max: 4 << 10,
            value_bytes_max: 4 << 20,
            batch_items_max: 1_000,
            batch_bytes_max: 16 << 20,
            operations_max: 16_384,
            operations_bytes_max: 256 << 20,
            window_min: 32,
            deadline_default_ms: 5_000,
            deadline_max_ms: 60_000,
            hedge_after_ms: 20,
            hedge_after_min_ms: 1,
            fallback_after_ms: 100,
            request_ids_max: 65_536,
            trail_writes_max: TRAIL_MAX,
            promise_kept_ms: 10_000,
            clock_offset_max_ms: 500,
            disk_jobs_max: 65_536,
            early_messages_max: 4_096,
            sync_period_ms: 60_000,
            sync_sessions_max: 4,
            sync_served_max: 16,
            background_percent_min: 25,
            sync_bytes_per_second: 32 << 20,
            sync_message_bytes_max: 256 << 10,
            sync_steps_max: 4_096,
            sync_answer_ms: 30_000,
            sync_quiet_ms: 5_000,
            scrub_period_ms: 3_600_000,
            scrub_bytes_per_second: 4 << 20,
            lingering_max: 8_192,
            lingering_bytes_max: 64 << 20,
            repair_after_ms: 500,
            repairs_max: 256,
            repairs_bytes_max: 16 << 20,
            hint_after_ms: 500,
            hint_bytes_per_owner_max: 256 << 20,
            hint_bytes_max: 1 << 30,
            hint_window_max: 256,
            hint_window_bytes_max: 1 << 20,
            hint_retry_ms: 1_000,
            needs_sync_max: 4_096,
            move_retry_ms: 1_000,
            move_keep_ms: 900_000,
            plugin_pause_ms: 600_000,
            scans_max: 16,
            scan_bytes_per_second: 32 << 20,
            watched_partitions_max: 4_096,
            change_log_bytes_max: 16 << 20,
            page_records_max: 1_000,
            page_bytes_max: 1 << 20,
            tombstone_gc: true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hints_follow_a_large_disk_unless_their_limits_were_changed() {
        let (usual, changed) = (Limits::default(), Limits { hint_bytes_per_owner_max: 0, ..Limits::default() });
        let large = usual.clone().with_hints_for_disk(1_000 << 30);
        assert_eq!([large.hint_bytes_per_owner_max, large.hint_bytes_max], [50 << 30; 2]);
        assert_eq!(usual.clone().with_hints_for_disk(1 << 30), usual);
        assert_eq!(changed.clone().with_hints_for_disk(1_000 << 30), changed);
    }
}
