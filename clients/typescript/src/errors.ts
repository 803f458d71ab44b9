// The errors of the client. Each reason that a node can give has a class of that name.
// Wrong arguments throw `TypeError` or `RangeError` instead, before anything is sent.

import type { Entry, Written } from "./entries.js";

/** The base class of all errors. A reason that this release does not know has this class itself. */
export class MksError extends Error {
  /** The stable name that a node gave, such as `TIMEOUT`. Empty if no node can give this error. */
  reason = "";
  /** Whether the request may succeed later. Before you repeat a write, check `mayHaveHappened`. */
  isTransient = false;
  /** True if the write may have taken effect, or still may. False if nothing was changed. */
  mayHaveHappened = false;
  /** The id of the failed write. Pass it as `requestId` to send that write again. */
  declare requestId?: string;
  /** For a transaction: the position of the item that was refused, from 0 on. */
  declare item?: number;
  /** The number of owners that have certainly stored the write, or have answered the read. */
  acks = 0;
  /** The number of owners that had to store the write, or to answer the read. */
  needed = 0;
  /** The number of owners of the key. */
  owners = 0;
  override name = this.constructor.name;
}

// Errors that the client finds. Their literal names let `instanceof` tell their types apart.

/** No node could be reached in time. Nothing was changed. */
export class Unreachable extends MksError {
  override readonly name = "Unreachable";
  override isTransient = true;
}

/** The write was sent, and then its connection broke or its node was silent. */
export class NoAnswer extends MksError {
  override readonly name = "NoAnswer";
  override isTransient = true;
  override mayHaveHappened = true;
}

/** No address serves this call. The nodes run an earlier release, or the ports are not their client ports. */
export class Unsupported extends MksError {
  override readonly name = "Unsupported";
}

/** The client was closed. */
export class Closed extends MksError {
  override readonly name = "Closed";
}

/** One value was asked for, but the key has several siblings. `Entry.values` has them all. */
export class Conflict extends MksError {
  override readonly name = "Conflict";
}

/** Some items of `putMany` or `deleteMany` failed. The others were written. */
export class BatchIncomplete extends MksError {
  override readonly name = "BatchIncomplete";
  /** The result of each item, in the order of the items. */
  results: (Written | MksError)[] = [];
}

/** Another client holds the lock, and the time to wait for it is over. */
export class LockHeld extends MksError {
  override readonly name = "LockHeld";
  override isTransient = true;
}

/** The lock was lost before its release. Another client may have held it meanwhile. */
export class LockLost extends MksError {
  override readonly name = "LockLost";
}

// Errors that nodes report.

/** The key is absent. Reads and `touch` do not throw this: each has a result that stands for an absent key. */
export class NotFound extends MksError {
  override readonly reason = "NOT_FOUND";
}

/** The request contradicts itself or the keyspace. */
export class Invalid extends MksError {
  override readonly reason = "INVALID";
}

/** A key, value, batch or message is above its limit. */
export class TooLarge extends MksError {
  override readonly reason = "TOO_LARGE";
}

/** No keyspace has that name. */
export class UnknownKeyspace extends MksError {
  override readonly reason = "UNKNOWN_KEYSPACE";
}

/** Too few owners of the key answered in time. */
export class Timeout extends MksError {
  override readonly reason = "TIMEOUT";
  override isTransient = true;
  override mayHaveHappened = true;
}

/** Too many owners of the key refused. */
export class QuorumLost extends MksError {
  override readonly reason = "QUORUM_LOST";
  override isTransient = true;
  override mayHaveHappened = true;
}

/** This node reaches no owner of the key. */
export class NoOwner extends MksError {
  override readonly reason = "NO_OWNER";
  override isTransient = true;
}

/** The node has too much to do or stops, or too many requests of this client wait for their turn. */
export class Busy extends MksError {
  override readonly reason = "BUSY";
  override isTransient = true;
}

/** The cluster waits for its first nodes. */
export class Forming extends MksError {
  override readonly reason = "FORMING";
  override isTransient = true;
}

/** A restore is filling the keyspace. */
export class Restoring extends MksError {
  override readonly reason = "RESTORING";
  override isTransient = true;
}

/** The keyspace has lost copies, so it refuses backups and linearizable requests. */
export class DataLost extends MksError {
  override readonly reason = "DATA_LOST";
}

/** The node has just started and can't write yet. */
export class NotAdmitted extends MksError {
  override readonly reason = "NOT_ADMITTED";
  override isTransient = true;
}

/** A request with this request id is still running. */
export class UnderWay extends MksError {
  override readonly reason = "UNDER_WAY";
  override isTransient = true;
  override mayHaveHappened = true;
}

/** The node's clock is too far off for a write. */
export class ClockOff extends MksError {
  override readonly reason = "CLOCK_OFF";
  override isTransient = true;
}

/** The time in the request id is too far from the node's. The client corrects the ids that it makes itself. */
export class ClientClock extends MksError {
  override readonly reason = "CLIENT_CLOCK";
  /** The node's time, in Unix milliseconds. */
  declare clockMs: number;
}

/** The context is of another key or cluster, or the keyspace takes none. */
export class BadContext extends MksError {
  override readonly reason = "BAD_CONTEXT";
}

/** A token is damaged, or belongs to another range, scan, watch or cluster. */
export class BadToken extends MksError {
  override readonly reason = "BAD_TOKEN";
}

/** Too many nodes run a release that does not know the request. */
export class NotUpgraded extends MksError {
  override readonly reason = "NOT_UPGRADED";
}

/** A delete in a causal keyspace needs the context of a read. */
export class ContextNeeded extends MksError {
  override readonly reason = "CONTEXT_NEEDED";
}

/** The keyspace leaves deletes to its resolver, which has kept the value. */
export class DeleteOverruled extends MksError {
  override readonly reason = "DELETE_OVERRULED";
}

/** The key has reached the limit on the number or total size of its siblings. */
export class TooManySiblings extends MksError {
  override readonly reason = "TOO_MANY_SIBLINGS";
  override mayHaveHappened = true;
}

/** In a causal keyspace: the owner that coordinates the write can't store it. */
export class OwnerRefused extends MksError {
  override readonly reason = "OWNER_REFUSED";
  override isTransient = true;
}

/** The condition of a write does not hold, so nothing was written. */
export class ConditionFailed extends MksError {
  override readonly reason = "CONDITION_FAILED";
  /** The key as the node found it. */
  declare current: Entry;
  /** True if `current` has an empty value instead of the real one. Read the key to get the value. */
  valueOmitted = false;
}

/** A retry can't tell whether an earlier attempt took effect, and has changed nothing itself. */
export class OutcomeUnknown extends MksError {
  override readonly reason = "OUTCOME_UNKNOWN";
  override mayHaveHappened = true;
}

/** The data type of the keyspace refuses the operation or the question. */
export class OperationRefused extends MksError {
  override readonly reason = "OPERATION_REFUSED";
}

/** The data type of the keyspace failed, took too long, or is not on this node. This attempt wrote nothing. */
export class DataTypeFailed extends MksError {
  override readonly reason = "DATA_TYPE_FAILED";
}

/** Only the resolver of the keyspace can tell whether the key has a value, and it has failed. */
export class ResolverFailed extends MksError {
  override readonly reason = "RESOLVER_FAILED";
}

/** The validator of the keyspace refuses the value. The message has the validator's reason. */
export class ValueRefused extends MksError {
  override readonly reason = "VALUE_REFUSED";
}

/** A validator or a filter failed, took too long, or is not on this node. This attempt wrote nothing. */
export class InspectorFailed extends MksError {
  override readonly reason = "INSPECTOR_FAILED";
}

/** The other version of the data type can't read stored values of the keyspace. Nothing was changed. */
export class UnreadableValues extends MksError {
  override readonly reason = "UNREADABLE_VALUES";
}

/** The owners have not finished the repair that comes before a change of resolver. The resolver stays. */
export class Unrepaired extends MksError {
  override readonly reason = "UNREPAIRED";
}

/** A plugin of the keyspace, or the filter, is stopped. This attempt wrote nothing. */
export class Quarantined extends MksError {
  override readonly reason = "QUARANTINED";
}

/** The port takes this request only over TLS. */
export class TlsRequired extends MksError {
  override readonly reason = "TLS_REQUIRED";
}

/** The credential is missing, wrong, expired or revoked. */
export class Unauthenticated extends MksError {
  override readonly reason = "UNAUTHENTICATED";
}

/** The user lacks the right. This is also the answer if the keyspace does not exist. */
export class Forbidden extends MksError {
  override readonly reason = "FORBIDDEN";
}

/** The user is above a rate limit of this node, or has failed to log in too often. */
export class RateLimited extends MksError {
  override readonly reason = "RATE_LIMITED";
  override isTransient = true;
}

/** A bug, here or in another node, or a failure of a disk. */
export class Internal extends MksError {
  override readonly reason = "INTERNAL";
  override mayHaveHappened = true;
}

/** A keyspace of that name exists. With `ifNotExists`: it has other settings. */
export class Exists extends MksError {
  override readonly reason = "EXISTS";
}

/** A keyspace of that name was dropped, and some members have not applied the drop. */
export class NameHeld extends MksError {
  override readonly reason = "NAME_HELD";
}

/** No resolver or data type has that name. */
export class UnknownResolver extends MksError {
  override readonly reason = "UNKNOWN_RESOLVER";
}

/** No validator or filter has that name. */
export class UnknownPlugin extends MksError {
  override readonly reason = "UNKNOWN_PLUGIN";
}

/** A plugin refuses its parameters, as `json-schema` does with a faulty schema. */
export class BadPlugin extends MksError {
  override readonly reason = "BAD_PLUGIN";
}

/** Some members do not have the plugin yet. */
export class NotArmed extends MksError {
  override readonly reason = "NOT_ARMED";
}

/** No majority of the voters is up, so keyspaces can't be created, altered or dropped. */
export class NoLeader extends MksError {
  override readonly reason = "NO_LEADER";
  override isTransient = true;
}

/** The creation, change or drop of a keyspace was not confirmed in time. */
export class Unconfirmed extends MksError {
  override readonly reason = "UNCONFIRMED";
  override isTransient = true;
  override mayHaveHappened = true;
}
