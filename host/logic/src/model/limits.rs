//! All limits of a node, with their units. What exceeds a limit gets an error, so that no queue grows without bound.

/// The limits of one node. The configuration sets them (`[limits]`); the defaults are here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Longest partition key or sort key, bytes.
    pub key_bytes_max: usize,
    /// Longest value, bytes.
    pub value_bytes_max: usize,
    /// Most items of one batch.
    pub batch_items_max: usize,
    /// Most bytes of one batch, keys and values together.
    pub batch_bytes_max: usize,
    /// Operations that this node coordinates at the same time.
    pub operations_max: usize,
    /// Bytes of values of those operations.
    pub operations_bytes_max: usize,
    /// Deadline of a request that names none, milliseconds.
    pub deadline_default_ms: u64,
    /// Longest deadline of a request, milliseconds.
    pub deadline_max_ms: u64,
    /// Longest wait of a read for its quorum before it asks all owners (hedging), milliseconds. The wait is the 99th
    /// percentile of recent reads, and this long while there are none.
    pub hedge_after_ms: u64,
    /// Shortest wait of a read before it asks all owners, milliseconds.
    pub hedge_after_min_ms: u64,
    /// How long a sloppy write waits for an owner before it asks a fallback node, milliseconds.
    pub stand_in_after_ms: u64,
    /// Request ids that a coordinator remembers, so that it answers a retry and does not write again.
    pub request_ids_max: usize,
    /// Largest offset between the wall clocks of two nodes, milliseconds. Beyond it a clock counts as wrong.
    pub clock_offset_max_ms: u64,
    /// Jobs that wait for this node's disk. Beyond it the node refuses reads and writes of its records, from other
    /// nodes and from its own clients.
    pub disk_jobs_max: usize,
    /// Messages from a later epoch that wait until this node has reached it.
    pub early_messages_max: usize,
    /// How often each partition is compared with each of its other owners (anti-entropy), milliseconds.
    pub sync_period_ms: u64,
    /// Anti-entropy sessions that this node runs at the same time.
    pub sync_sessions_max: usize,
    /// Anti-entropy requests of other nodes that this node serves at the same time.
    pub sync_served_max: usize,
    /// Bytes per second that this node's anti-entropy sessions may send and receive.
    pub sync_bytes_per_second: u64,
    /// Approximate size of one anti-entropy message, bytes. One record or the digests of one bucket may be larger.
    pub sync_message_bytes_max: usize,
    /// Requests that one anti-entropy session may send.
    pub sync_steps_max: u32,
    /// Timeout of an anti-entropy request, after which its session ends; and of a hint, which is then sent again,
    /// milliseconds.
    pub sync_answer_ms: u64,
    /// How long a partition must be without writes before its current epoch is compared, milliseconds.
    pub sync_quiet_ms: u64,
    /// How often this node checks all its records for damage by its disk (scrub), milliseconds.
    pub scrub_period_ms: u64,
    /// Bytes per second that the scrub reads. Zero: it runs only on request.
    pub scrub_bytes_per_second: u64,
    /// Operations that have replied to their client and still wait for answers of late owners.
    pub lingering_max: usize,
    /// Bytes of values of those operations.
    pub lingering_bytes_max: usize,
    /// How long a read waits for late owners after its reply, to repair them as well; and how long a read repair waits
    /// for its answer, milliseconds.
    pub repair_after_ms: u64,
    /// Read repairs without an answer yet. Beyond it differences are left to later reads.
    pub repairs_max: usize,
    /// Bytes of values of those read repairs.
    pub repairs_bytes_max: usize,
    /// How long after the client's reply an owner may still answer a write, before it gets a hint, milliseconds.
    pub hint_after_ms: u64,
    /// Bytes of hints for one owner, keys and values. Beyond it hints are dropped, and anti-entropy does their work.
    pub hint_bytes_per_owner_max: u64,
    /// Bytes of all hints.
    pub hint_bytes_max: u64,
    /// Hints that are sent to one owner at the same time.
    pub hint_window_max: usize,
    /// Bytes of those hints. A single hint may be larger.
    pub hint_window_bytes_max: usize,
    /// Pause before the first hint is sent to an owner, and after it refused hints or was lost, milliseconds.
    pub hint_retry_ms: u64,
    /// Places that are remembered because they need anti-entropy. Beyond it all partitions count as such.
    pub needs_sync_max: usize,
    /// Pause before this node retries a failed part of a move, or an entry of the epoch log that was not confirmed,
    /// milliseconds.
    pub move_retry_ms: u64,
    /// How long this node keeps the data of a partition after handing it over, milliseconds, or until the disk is short
    /// of space. If the change is reverted, only newer writes are copied back. It takes up to a quarter longer, so that
    /// not all nodes delete at once.
    pub move_keep_ms: u64,
    /// How long a plugin that failed too often is in quarantine before it runs again, the first time, milliseconds.
    pub plugin_pause_ms: u64,
    /// Scans that this node serves at the same time.
    pub scans_max: usize,
    /// Bytes per second that all scans of this node may read together. Zero: as fast as they can.
    pub scan_bytes_per_second: u64,
    /// Partitions that the clients of this node watch, added up over all watches; and polls that wait at this node.
    pub watched_partitions_max: usize,
    /// Memory for the keys that changed last in watched partitions. A watcher that falls further behind needs a replay.
    pub change_log_bytes_max: usize,
    /// Most records that an owner reads at once for a range or a scan.
    pub page_records_max: u32,
    /// Bytes of a page of a range or a scan, about. A single item may be larger.
    pub page_bytes_max: usize,
    /// Whether this node takes part in tombstone GC. It runs only if all nodes do.
    pub seals: bool,
}

impl Limits {
    /// How long a write that was acknowledged by one owner may still be in flight to the others, microseconds.
    #[must_use]
    pub const fn under_way_us(&self) -> u64 {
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
            deadline_default_ms: 5_000,
            deadline_max_ms: 60_000,
            hedge_after_ms: 20,
            hedge_after_min_ms: 1,
            stand_in_after_ms: 100,
            request_ids_max: 65_536,
            clock_offset_max_ms: 500,
            disk_jobs_max: 65_536,
            early_messages_max: 4_096,
            sync_period_ms: 60_000,
            sync_sessions_max: 4,
            sync_served_max: 16,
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
            seals: true,
        }
    }
}
