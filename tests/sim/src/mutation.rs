//! Deliberate bugs, which prove that the invariants detect errors (mutation testing).
//!
//! The simulator injects a bug by changing the inputs and effects of nodes, so the product code contains none of them.

macro_rules! mutations {
    ($($(#[$doc:meta])* $mutation:ident, $name:literal;)*) => {
        /// A deliberate bug that some invariant must catch.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Mutation { $($(#[$doc])* $mutation,)* }

        impl Mutation {
            pub const ALL: &'static [Self] = &[$(Self::$mutation,)*];

            /// The name that selects this injected bug with `--mutation`.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$mutation => $name,)* }
            }
        }
    };
}

mutations! {
    /// Injected bug: a replica acknowledges a write before its disk has committed the write.
    AckBeforeCommit, "ack-before-commit";
    /// Injected bug: a replica that syncs apart from its commits acknowledges a write before that fsync.
    AckBeforeSync, "ack-before-sync";
    /// Injected bug: the coordinator counts a replica's refusal as an acknowledgement.
    RefusalAsAck, "refusal-as-ack";
    /// Injected bug: a replica accepts a client's write even if it stores a later timestamp for the key. A correct
    /// replica rejects the write, so that the coordinator retries with a higher timestamp. Only repairs skip this
    /// check.
    WriteAsRepair, "write-as-repair";
    /// Injected bug: the coordinator retries a write with a new timestamp because one replica rejected it as stale,
    /// although a majority of replicas have already stored it. At that point the timestamp must be final.
    OrderForgotten, "order-forgotten";
    /// Injected bug: the retry of a write in a plain keyspace counts as a new write.
    RetryAsNewWrite, "retry-as-new-write";
    /// Injected bug: a first attempt that was held up gets a timestamp as if it had just been sent.
    LateAttemptPrompt, "late-attempt-prompt";
    /// Injected bug: the items of one key apply in the opposite order of their batch.
    BatchReversed, "batch-reversed";
    /// Injected bug: a node that has lost the reply to a forwarded write says that it reaches no owner.
    LostForwardDenied, "lost-forward-denied";
    /// Injected bug: a restarted node keeps its incarnation (start number), so it reuses version ids (dots).
    SameIncarnation, "same-incarnation";
    /// Injected bug: the coordinator counts one replica's acknowledgement twice.
    AckTwice, "ack-twice";
    /// Injected bug: replicas accept a write even if it began under a long outdated cluster configuration (epoch).
    AnyEpoch, "any-epoch";
    /// Injected bug: reads use a quorum that is too small by one.
    ReadQuorumShort, "read-quorum-short";
    /// Injected bug: writes use a quorum that is too small by one.
    WriteQuorumShort, "write-quorum-short";
    /// Injected bug: the in-memory cache of record metadata survives a power cut, and so describes writes that the disk
    /// lost.
    StaleMetadata, "stale-metadata";
    /// Injected bug: an fsync reports success but persists nothing.
    NoSync, "no-sync";
    /// Injected bug: one node resolves conflicts by keeping the earliest write instead of the latest.
    WrongWinner, "wrong-winner";
    /// Injected bug: one node skips some entries of the epoch log.
    LogGap, "log-gap";
    /// Injected bug: one node computes a different ring than the other nodes from the same cluster configuration.
    ForkedTable, "forked-table";
    /// Injected bug: a node sends each reply twice.
    ReplyTwice, "reply-twice";
    /// Injected bug: timers fire late, so nodes miss deadlines.
    LateTick, "late-tick";
    /// Injected bug: a replicated write loses its causal context, which lists the versions that it supersedes.
    WriteWithoutContext, "write-without-context";
    /// Injected bug: a causal context is reduced to a plain version vector, which cannot represent gaps. A write with
    /// that context then overwrites versions that the client never saw.
    PlainMaximum, "plain-maximum";
    /// Injected bug: a coordinator replicates a write with the version id (dot) of the previous write.
    OldName, "old-name";
    /// Injected bug: the background check for corrupt records (scrub) reads nothing.
    NoScrub, "no-scrub";
    /// Injected bug: anti-entropy compares only the first section of a large bucket.
    SectionsSkipped, "sections-skipped";
    /// Injected bug: hints count towards W although the client did not request a sloppy quorum.
    HintsCount, "hints-count";
    /// Injected bug: a hint that counts towards W is not fsynced, so a power cut loses it.
    HintNotSynced, "hint-not-synced";
    /// Injected bug: a node acknowledges a hint without storing it.
    HintNotKept, "hint-not-kept";
    /// Injected bug: a restarted node does not load its stored hints.
    HintsForgotten, "hints-forgotten";
    /// Injected bug: a hint is deleted before the target replica has acknowledged it.
    HintDroppedEarly, "hint-dropped-early";
    /// Injected bug: while a partition moves, a write needs only one quorum among all old and new replicas, instead of
    /// a quorum of each set.
    UnionQuorum, "union-quorum";
    /// Injected bug: a new replica reports that it has a partition before it has fetched the data.
    CutoverBeforeSync, "cutover-before-sync";
    /// Injected bug: a partition move copies from an old replica that has not yet learned of the move. The copy misses
    /// the writes that this replica still accepts.
    DeadSession, "dead-session";
    /// Injected bug: a replica applies a CRDT operation twice.
    ApplyTwice, "apply-twice";
    /// Injected bug: a CRDT operation overwrites the state on the coordinator's disk instead of merging with it.
    /// Updates that arrived since the coordinator read the state are lost.
    ApplyBlind, "apply-blind";
    /// Injected bug: a CRDT operation uses only the state on the coordinator's disk, and ignores the other replicas.
    ApplyUnread, "apply-unread";
    /// Injected bug: the retry of a CRDT operation applies the operation again.
    ApplyAgain, "apply-again";
    /// Injected bug: replicas do not record which CRDT operations they stored, so they cannot recognize a retry.
    NoReceipts, "no-receipts";
    /// Injected bug: owners store no receipt for a causal put, so its retry leaves a second sibling.
    NoPutReceipts, "no-put-receipts";
    /// Injected bug: a read of a CRDT uses only the first sibling instead of merging all siblings.
    ViewUnjoined, "view-unjoined";
    /// Injected bug: a resolver that merges siblings on reads receives only the first sibling.
    MergeOne, "merge-one";
    /// Injected bug: if the resolver plugin fails during a read, the client gets an empty value.
    MergeNothing, "merge-nothing";
    /// Injected bug: a node keeps the data of a partition that it no longer owns.
    NothingDropped, "nothing-dropped";
    /// Injected bug: a node keeps the data of dropped keyspaces.
    DroppedKept, "dropped-kept";
    /// Injected bug: the name of a dropped keyspace is reused before all members have applied the drop.
    NameFreedEarly, "name-freed-early";
    /// Injected bug: a replica purges tombstones before all replicas have confirmed that they hold the same data.
    PurgeEarly, "purge-early";
    /// Injected bug: a node reports that it has delivered all its old hints while it still stores some. Tombstone GC
    /// relies on this report.
    DrainedWithHints, "drained-with-hints";
    /// Injected bug: a replica reports to tombstone GC that its partition matches the other replicas, without comparing
    /// the data.
    ConfirmUnseen, "confirm-unseen";
    /// Injected bug: replicas accept a write that is delayed long enough to resurrect a key whose tombstone was purged.
    ClosedTaken, "closed-taken";
    /// Injected bug: a node reports that it has deleted the partitions that moved to other nodes, although it still
    /// stores them.
    RidEarly, "rid-early";
    /// Injected bug: GC purges a tombstone whose epoch is old enough, without also checking its timestamp.
    EpochAlone, "epoch-alone";
    /// Injected bug: a replica purges values that have expired by its own clock, not by the time that all members
    /// agreed on.
    ExpiryByOwnClock, "expiry-by-own-clock";
    /// Injected bug: expired values are never purged.
    ExpiredKept, "expired-kept";
    /// Injected bug: a node forgets the version ids (dots) of purged records, and allocates them again.
    PurgedDotsForgotten, "purged-dots-forgotten";
    /// Injected bug: the tombstone of a CRDT loses its cutoff, which says which earlier operations the delete erases.
    CutoffLost, "cutoff-lost";
    /// Injected bug: a new replication factor takes effect immediately, so quorums count new replicas that have fetched
    /// no data.
    CopiesAtOnce, "copies-at-once";
    /// Injected bug: anti-entropy ignores changes of a keyspace's replication factor. A node keeps using the initial
    /// factor to decide which records to compare.
    UngroupedDigests, "ungrouped-digests";
    /// Injected bug: overwritten versions are not removed from the anti-entropy hashes.
    NothingSubtracted, "nothing-subtracted";
    /// Injected bug: messages omit the sender's wall clock. The receiver then mistakes the sender's hybrid logical
    /// clock for its wall clock.
    NoWallClock, "no-wall-clock";
    /// Injected bug: a node trusts the wall clock of every peer, however far ahead.
    AnyClock, "any-clock";
    /// Injected bug: a replica gives each received write a timestamp from its own clock, so merged records differ
    /// between replicas.
    JoinNewTimestamp, "join-new-timestamp";
    /// Injected bug: a read whose resolver has failed passes the first sibling off as the value.
    VerdictGuessed, "verdict-guessed";
    /// Injected bug: an erasing delete is not ordered after the writes that the owners have met.
    DeleteUnordered, "delete-unordered";
    /// Injected bug: a repaired value is as young as its latest part, so a delete of an earlier part misses it.
    BirthLost, "birth-lost";
    /// Injected bug: an owner does not tell the coordinator of a put which delete it knows.
    CutoffUnreported, "cutoff-unreported";
    /// Injected bug: owners store no marker that a repair brings.
    MarkerUnrepaired, "marker-unrepaired";
    /// Injected bug: an expired value still competes with later puts.
    ExpiredCompetes, "expired-competes";
    /// Injected bug: the markers of erasing deletes are never purged.
    ErasedKept, "erased-kept";
    /// Injected bug: a record whose latest version is a marker is purged, although it has a living value.
    LivingPurged, "living-purged";
    /// Injected bug: owners hand the deletes to the resolver, although they should erase.
    ResolverSeesDeletes, "resolver-sees-deletes";
    /// Injected bug: a delete erases although its keyspace has not switched yet.
    OldDeleteErases, "old-delete-erases";
    /// Injected bug: an owner does not tell the coordinator of a put about a delete from before the switch.
    OldDeleteUnreported, "old-delete-unreported";
    /// Injected bug: the delete of a set discards each state that is older, with all its later content.
    DeleteUntrimmed, "delete-untrimmed";
    /// Injected bug: an operation on an expired value deletes it, although another region has renewed it.
    ExpiryCutsOff, "expiry-cuts-off";
    /// Injected bug: the delete of a counter discards each state that is older, with all its later increments.
    CounterCutOff, "counter-cut-off";
    /// Injected bug: an expired set forgets its removals, so a renewal brings the elements back.
    ExpiryForgets, "expiry-forgets";
    /// Injected bug: a data type forgets removals that other owners have not seen.
    ForgetsEarly, "forgets-early";
    /// Injected bug: an imported state keeps its dots, so states that have seen them remove its content.
    ImportKeepsDots, "import-keeps-dots";
    /// Injected bug: an import discards each state that is older, with all its later content.
    ImportCutsOff, "import-cuts-off";
    /// Injected bug: a query of a data type ignores the client's session token.
    ViewWithoutSession, "view-without-session";
    /// Injected bug: the Raft leader raises the cluster's feature level without checking that all members support it.
    LevelUnasked, "level-unasked";
    /// Injected bug: a replica's truncated answer to a range read is treated as the whole range.
    RangeShort, "range-short";
    /// Injected bug: replicas omit tombstones from their answers to range reads, so stale replicas resurrect deleted
    /// keys.
    RangeNoTombstones, "range-no-tombstones";
    /// Injected bug: in a range read, replicas report that their records match the coordinator's without comparing the
    /// hashes.
    RangeNoDigests, "range-no-digests";
    /// Injected bug: an owner leaves tombstones out of a page, and does not tell the coordinator.
    OmissionUnreported, "omission-unreported";
    /// Injected bug: an owner keeps a cached gap after it has stored a value there.
    StaleGap, "stale-gap";
    /// Injected bug: a scan skips the keys in some hash buckets of a partition.
    ScanSkipsBucket, "scan-skips-bucket";
    /// Injected bug: a node that does not own a partition answers a scan from its own disk.
    ScanOldOwner, "scan-old-owner";
    /// Injected bug: the cursor of a watch skips a change that the client has not received.
    FollowSkips, "follow-skips";
    /// Injected bug: a watch resumes from too late an epoch, so the client misses changes.
    SinceEarly, "since-early";
    /// Injected bug: a watching client is not told to reload its keys when GC purges a delete that it has not seen.
    PurgedUnseen, "purged-unseen";
    /// Injected bug: after a connection breaks, a watch resumes beyond changes that the client never received.
    TokenAhead, "token-ahead";
    /// Injected bug: a session token omits its client's writes, which breaks read-your-writes.
    SessionForgets, "session-forgets";
    /// Injected bug: a read with a session token keeps waiting for a version that tombstone GC has purged.
    SessionWaitsForPurged, "session-waits-for-purged";
    /// Injected bug: a node keeps a cached record after a write of its key, and serves it to reads.
    StaleRecordCached, "stale-record-cached";
    /// Injected bug: a node ignores changes to a role, and keeps enforcing the role's original permissions.
    GrantsCached, "grants-cached";
    /// Injected bug: a node ignores the revocation of certificates.
    RevokedKeyAccepted, "revoked-key-accepted";
    /// Injected bug: an owner answers a backup without really comparing its partition with other owners.
    PackUncompared, "pack-uncompared";
    /// Injected bug: a backup reuses the runs of the previous one, whatever their digests are.
    ReuseAnyRun, "reuse-any-run";
    /// Injected bug: a patch keeps the stored records of the last buckets that have changed.
    PatchShort, "patch-short";
    /// Injected bug: owners apply the limit on siblings to the writes of a restore.
    RestoreLimited, "restore-limited";
    /// Injected bug: a restore leaves out the tombstones that decide later writes.
    RestoreNoDeletes, "restore-no-deletes";
    /// Injected bug: an undo that has found a key absent writes it like a client, and so replaces a newer value.
    UndoBlind, "undo-blind";
    /// Injected bug: a restore copies records with their old dots and timestamps, instead of writing the values again.
    RestoreRaw, "restore-raw";
    /// Injected bug: a restore does not raise the cluster's clocks above the timestamps of the backup.
    RestoreNoClock, "restore-no-clock";
    /// Injected bug: clients can use a keyspace while a restore fills it.
    RestoreOpen, "restore-open";
    /// Injected bug: an owner accepts a Paxos proposal although it has promised a higher ballot.
    PromisesIgnored, "promises-ignored";
    /// Injected bug: an owner forgets its Paxos promises when it restarts.
    PromisesForgotten, "promises-forgotten";
    /// Injected bug: a linearizable key does not recognize the retry of a write that it has applied.
    NoTrail, "no-trail";
    /// Injected bug: a read or a failed condition returns a value without first storing it on a majority.
    NoWriteBack, "no-write-back";
    /// Injected bug: a version that a repair has stored against a promise counts as a Paxos vote.
    NoUnvotedBallot, "no-unvoted-ballot";
    /// Injected bug: after a restart, an owner counts all its stored versions as Paxos votes.
    NoUnvotedBallotAfterRestart, "no-unvoted-ballot-after-restart";
    /// Injected bug: a new owner counts all the versions that it has fetched as Paxos votes.
    NoUnvotedBallotAfterMove, "no-unvoted-ballot-after-move";
    /// Injected bug: while a partition moves, a Paxos round needs a majority in only one of the two rings.
    OneMajority, "one-majority";
    /// Injected bug: an owner accepts an offer although it has a later version than the one that the offer builds on.
    OfferOnStaleBase, "offer-on-stale-base";
    /// Injected bug: a proposer stores its own offer before another owner has accepted it.
    OfferStoredEarly, "offer-stored-early";
    /// Injected bug: an owner stores an offer although it has promised a higher ballot.
    OfferUnpromised, "offer-unpromised";
    /// Injected bug: an owner accepts an offer although it has purged further than the proposer.
    OfferAfterPurge, "offer-after-purge";
    /// Injected bug: an owner accepts an offer whose ballot is above its stored bound of promises.
    OfferAboveBound, "offer-above-bound";
    /// Injected bug: a proposer sends offers although two owners are no majority.
    OfferWithoutMajority, "offer-without-majority";
    /// Injected bug: an owner takes a forwarded write for a new one, however long it has waited.
    DelayUnnoticed, "delay-unnoticed";
    /// Injected bug: a Paxos round lets values expire by its coordinator's clock, without checking that clock again.
    RoundClockUnchecked, "round-clock-unchecked";
    /// Injected bug: the retry of a CRDT operation does not wait for an owner that is cut off and is a quorum alone.
    CutOffOwnerSkipped, "cut-off-owner-skipped";
    /// Injected bug: a node serves from an old copy of its disk, although a peer has seen it store later writes.
    OldDiskServes, "old-disk-serves";
    /// Injected bug: nodes don't measure their round trips.
    LinksUntimed, "links-untimed";
    /// Injected bug: a node does not notice that its disk is slow.
    DiskUntimed, "disk-untimed";
    /// Injected bug: a node does not tell its peers that it is far from all of them, so it stays a proposer.
    DistanceUnreported, "distance-unreported";
    /// Injected bug: a touch writes its value with a new timestamp, so it wins against a concurrent put or delete.
    TouchByClock, "touch-by-clock";
    /// Injected bug: a touch loses the tie against its original, so the lifetime stays as it was.
    TouchLost, "touch-lost";
    /// Injected bug: a write that should keep the lifetime replaces it.
    LifetimeNotKept, "lifetime-not-kept";
    /// Injected bug: the retry of a linearizable operation gets its answer from the key's current state.
    AnswerFromLaterState, "answer-from-later-state";
    /// Injected bug: only the first put of a batch is validated.
    BatchUnvalidated, "batch-unvalidated";
    /// Injected bug: a conditional put skips the validator.
    ConditionUnvalidated, "condition-unvalidated";
    /// Injected bug: an owner trusts a forwarded put, although it knows another validator than the first node.
    ForwardUnvalidated, "forward-unvalidated";
    /// Injected bug: a node still asks a validator that was removed from the keyspace.
    RemovedValidatorAsked, "removed-validator-asked";
    /// Injected bug: a node drops a hint whose value a later validator refuses.
    HintValidated, "hint-validated";
    /// Injected bug: only the puts of documents are validated, and not what an operation leaves.
    OperationUnvalidated, "operation-unvalidated";
    /// Injected bug: an operation ignores its condition.
    OperationUnconditional, "operation-unconditional";
    /// Injected bug: each owner filters its own page, so a stale value that matches hides a newer one that does not.
    FilterBeforeMerge, "filter-before-merge";
    /// Injected bug: a watch does not report that a key has left its filter.
    ExclusionUnreported, "exclusion-unreported";
    /// Injected bug: a write for all regions is acknowledged with the quorum of one.
    WriteToOneRegion, "write-to-one-region";
    /// Injected bug: a read of all regions asks only one.
    ReadOfOneRegion, "read-of-one-region";
    /// Injected bug: a read asks the first region instead of its own.
    ReadFallsBack, "read-falls-back";
    /// Injected bug: a forwarded write of one region waits for the others.
    WriteWaitsForRegions, "write-waits-for-regions";
    /// Injected bug: a forwarded request gets the home region of its coordinator.
    HomeNotForwarded, "home-not-forwarded";
    /// Injected bug: a region that gains a keyspace does not fetch it.
    RegionGainsUnfetched, "region-gains-unfetched";
    /// Injected bug: the first region does not fetch from a region that a keyspace leaves.
    RegionLeavesUnfetched, "region-leaves-unfetched";
    /// Injected bug: a keyspace enters or leaves a region at once, and no write needs a quorum in both.
    RegionsAtOnce, "regions-at-once";
    /// Injected bug: a change ends as soon as the first region has seen its cutover.
    RegionUnawaited, "region-unawaited";
    /// Injected bug: a session token does not record its regions.
    SessionRegionForgotten, "session-region-forgotten";
    /// Injected bug: a retry of an operation asks only its own region, although its client has named none.
    RetryAsksOneRegion, "retry-asks-one-region";
    /// Injected bug: a backup compares a partition only within one region.
    PackOneRegion, "pack-one-region";
    /// Injected bug: no comparison makes up for a hint whose owner in another region has lost the partition.
    FarHintDropped, "far-hint-dropped";
    /// Injected bug: a rebuilt node answers reads before it has fetched what it lacks.
    RebuiltReadsEarly, "rebuilt-reads-early";
    /// Injected bug: a rebuilt node votes in Paxos rounds before it has fetched what it lacks.
    RebuiltVotesEarly, "rebuilt-votes-early";
    /// Injected bug: a rebuilt node keeps the outdated records that tombstone GC has purged on the other owners.
    SalvageUnsifted, "salvage-unsifted";
    /// Injected bug: a store without its floor counts as complete.
    LostFloorIgnored, "lost-floor-ignored";
    /// Injected bug: a rebuild that an operator has asked for trusts a store that passes its own checks.
    RequestTrustsDisk, "request-trusts-disk";
    /// Injected bug: a rebuilt owner votes for a coordinator that has not heard of the loss.
    LossUnfenced, "loss-unfenced";
    /// Injected bug: scrub restores a record from too few owners, and records no loss.
    ScrubHidesLoss, "scrub-hides-loss";
    /// Injected bug: a starting process gives up on a mark keeper behind a long link.
    SlowKeeperSkipped, "slow-keeper-skipped";
    /// Injected bug: after a recovery, owners count in quorums before they have merged their copies.
    SurvivorsUnmerged, "survivors-unmerged";
    /// Injected bug: a recovery continues with the next epoch that the survivors know.
    EpochsReused, "epochs-reused";
    /// Injected bug: an N that has fallen with the cluster does not rise again.
    CopiesStay, "copies-stay";
    /// Injected bug: the disk runs a read that its node has cancelled.
    CancelIgnored, "cancel-ignored";
    /// Injected bug: the server does not tell its node that a call has ended.
    CallLeftOpen, "call-left-open";
    /// Injected bug: a get returns the committed value of a key that has an intent.
    GetPastIntent, "get-past-intent";
    /// Injected bug: a transaction stores no intent on a key that it only checks or reads.
    CheckWithoutIntent, "check-without-intent";
    /// Injected bug: a transaction reports a failed condition, whatever its pivot says about earlier attempts.
    FailWithoutPivot, "fail-without-pivot";
    /// Injected bug: the pivot forgets the failed condition of a retry, so a late first attempt may commit.
    FailureForgotten, "failure-forgotten";
    /// Injected bug: a consistent read ignores its second round.
    ReadOnce, "read-once";
    /// Injected bug: a key that a consistent read finds absent twice counts as unchanged.
    AbsenceUnchanged, "absence-unchanged";
    /// Injected bug: a consistent read that has locked its keys succeeds although it was aborted.
    ReadWithoutAbort, "read-without-abort";
    /// Injected bug: a waiter drops an intent without asking the pivot.
    DropWithoutAbort, "drop-without-abort";
    /// Injected bug: the late copy of a committed intent is applied too.
    AnyNumberApplied, "any-number-applied";
    /// Injected bug: the pivot drops its note before the other keys are resolved.
    NoteClearedEarly, "note-cleared-early";
    /// Injected bug: a put or a delete drops the notes of its key.
    PutLosesNote, "put-loses-note";
    /// Injected bug: tombstone GC purges an absent key with its intent.
    IntentPurged, "intent-purged";
    /// Injected bug: all intents of a pivot have the same number, so a late commit applies that of another attempt.
    NumbersRepeat, "numbers-repeat";
    /// Injected bug: a transaction is acknowledged before its other keys are resolved.
    AnswerBeforeResolve, "answer-before-resolve";
    /// Injected bug: an older transaction waits for a younger one too.
    AgesIgnored, "ages-ignored";
    /// Injected bug: a backup reads the latest values instead of those of its snapshot.
    NoSnapshot, "no-snapshot";
    /// Injected bug: only the pivot saves its value for a snapshot.
    NothingSaved, "nothing-saved";
    /// Injected bug: a transaction comes after a snapshot only if its pivot knew of that.
    SnapshotOfPivot, "snapshot-of-pivot";
    /// Injected bug: a backup takes the committed value of a key that has an intent.
    PackPastIntent, "pack-past-intent";
    /// Injected bug: a keyspace is dropped although it still decides transactions.
    DropWithNotes, "drop-with-notes";
}
