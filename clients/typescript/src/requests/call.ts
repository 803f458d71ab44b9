// Sends a request, and sends it again for as long as that is safe.
//
// After an attempt whose outcome is unknown, a write keeps its request id, by which any node recognizes the retry. So
// it does not wait for a frozen node. Only with `idempotent` may a write then be sent again as a new one.

import * as errors from "../errors.js";
import type { KeyspaceDefinition } from "../generated/mks/v1/admin.js";
import type * as kv from "../generated/mks/v1/kv.js";
import { ErrorCause } from "../generated/mks/v1/kv.js";
import { Failure } from "../transport/failures.js";
import { watchedCall } from "../transport/hedge.js";
import type { Link } from "../transport/link.js";
import { Admin, type Method } from "../transport/methods.js";
import { Search } from "../transport/search.js";
import { now } from "../waiting.js";
import { inTurn, inWindow, newRequestId, ownError, regionOf, renewRequestId, type Scope, uuidText } from "./scope.js";

/** Owners remember a request id for ten minutes. A later retry could count twice, so a write gives up well before. */
const WRITE_TIMEOUT_MAX = 300_000;
/** A node gets less time than the client waits, because the node's own error says more than a timeout of the client. */
const ANSWER_MARGIN_MAX = 500;
const LOOKUP_TIMEOUT = 3_000;
/** A write that nodes have only declined gets a new id when its own is this old. */
const ID_AGE_MAX = 1_000;
/** Below this level, a node would take the retry of a plain write for a new write. */
const PLAIN_RETRY_LEVEL = 9;
const LEVEL_CHECK_PERIOD = 60_000;

/**
 * When a request may be sent again after an attempt with an unknown outcome.
 *
 * - `read`: always, because it changes nothing.
 * - `deduplicated`: always, because it takes effect once.
 * - `plain write`: likewise, except in a plain keyspace of a cluster that is not fully upgraded.
 */
export type Repeat = "read" | "deduplicated" | "plain write" | "never";

export interface Plan<Request, Response> {
  method: Method<Request, Response>;
  request: NoInfer<Request>;
  repeat: Repeat;
  /** The options within `request`. Each attempt changes them. */
  options?: kv.ReadOptions | kv.WriteOptions;
  /** The key whose owners get the request. */
  key?: kv.Key;
  /** For a transaction: the key of each item. */
  items?: kv.Key[];
  /** How many times a node applies the deadline within this request. */
  stages?: number;
  /** Makes the response for an absent key, instead of the error `NotFound`. */
  absent?: (detail: kv.ErrorDetail) => Response;
}

/** Whether a node may have seen the write's id: from an earlier attempt, or because the caller has chosen it. */
const mayBeRetry = ({ retried, mayBeFirst }: kv.WriteOptions) => retried || mayBeFirst;

/** Sends a request when it has its turn. */
export function send<Request, Response>(scope: Scope, plan: Plan<Request, Response>): Promise<Response> {
  const { key, items, repeat } = plan;
  const call = () => new Call(scope, plan).send();
  return inTurn(scope, key && repeat !== "read" ? () => inWindow(scope, items ?? [key], call) : call);
}

/** Asks for the settings of the scope's keyspace. They are not cached, as it can be dropped and created again. */
export async function definitionOf(scope: Scope): Promise<KeyspaceDefinition | undefined> {
  const { keyspaces } = await new Call(scope, { method: Admin.listKeyspaces, request: {}, repeat: "read" }).send();
  return keyspaces.find(({ keyspace }) => keyspace?.name === scope.keyspace)?.keyspace;
}

/** One request with all its attempts. */
export class Call<Request, Response> {
  /** The number of attempts that a node has answered, or that may have taken effect. */
  effectiveAttempts = 0;
  readonly #scope: Scope;
  readonly #plan: Plan<Request, Response>;
  readonly #write: kv.WriteOptions | undefined;
  readonly #search: Search;
  #link: Link | undefined;
  /** The node of the first attempt that may have taken effect. */
  #receiver: Link | undefined;
  /** The failure of the latest attempt, unless that has succeeded. */
  #failure: Failure | undefined;
  /** The error of the latest attempt that may have taken effect. */
  #unknown: errors.MksError | undefined;
  #definition: Promise<KeyspaceDefinition | undefined> | undefined;
  /** Whether the keyspace is known to store request ids, so that it recognizes a retry at any level. */
  #hasReceipts = false;
  #hasCorrectedClock = false;

  constructor(scope: Scope, plan: Plan<Request, Response>) {
    const { nodes, timeoutMs, signal, budget } = scope;
    this.#scope = scope;
    this.#plan = plan;
    this.#write = plan.options && "requestId" in plan.options ? plan.options : undefined;
    const timeout = plan.repeat === "read" ? timeoutMs : Math.min(timeoutMs, WRITE_TIMEOUT_MAX);
    // The node's answer tells whether later writes may use `Kv.Session`.
    if (this.#write && !this.#write.mayBeFirst && !this.#mayPipeline() && now() >= nodes.notUpgradedUntil) {
      this.#write.requiredLevel = PLAIN_RETRY_LEVEL;
    }
    const id = this.#idToRemember();
    this.#search = new Search(nodes, {
      timeout,
      signal,
      budget,
      key: plan.key,
      first: id ? nodes.receivers.get(id) : undefined,
    });
  }

  async send(): Promise<Response> {
    try {
      // A linearizable key recognizes an id without a time anyway, and would refuse it as a retry that it can't date.
      if (this.#write?.mayBeFirst && !this.#write.retried) {
        const scope = { ...this.#scope, timeoutMs: this.#search.remaining };
        this.#write.retried = await scope.kinds.mayBeCausal(scope);
      }
      for (;;) {
        const answer = await this.#attempt(await this.#search.next());
        if (!(answer instanceof errors.MksError)) return answer;
        if (!(await this.tryAgain(answer))) throw answer;
      }
    } catch (caught) {
      const error = await this.#outcomeAfter(ownError(this.#scope, caught));
      if (this.#write?.requestId.length) error.requestId = uuidText(this.#write.requestId);
      throw error;
    } finally {
      const id = this.#idToRemember();
      if (id && this.#link) this.#scope.nodes.receivers.set(id, this.#receiver ?? this.#link);
      const { retried, region, requestId } = this.#write ?? {};
      if (retried && region && requestId) this.#scope.nodes.namedRegions.set(uuidText(requestId), region);
    }
  }

  /** Notes the error of the last attempt. Returns true if another attempt is safe, and may help. */
  async tryAgain(error: errors.MksError): Promise<boolean> {
    const { nodes, keyspace } = this.#scope;
    if (this.#link && this.#hasStaleRegion()) {
      // No attempt has had an effect, so the next one counts as the first, and may name another region.
      this.#search.failed(this.#link, error);
      this.#link = undefined;
      return true;
    }
    if (this.#write && this.#plan.repeat === "plain write" && (await this.#mend(this.#write, error))) return true;
    const keyspaces = this.#plan.items?.map((key) => key.keyspace) ?? [keyspace];
    if (!keyspaces.some((name) => nodes.mayServeAfter(error, name))) return false;
    if (this.#link) this.#search.failed(this.#link, error);
    if (!error.mayHaveHappened) return true;
    this.#unknown = error;
    this.#receiver ??= this.#link;
    if (this.#write) this.#write.retried = true;
    if (this.#write && this.#plan.repeat === "plain write" && !this.#hasReceipts) {
      this.#write.requiredLevel = PLAIN_RETRY_LEVEL;
    }
    return this.#plan.repeat !== "never";
  }

  /** Makes the next requests avoid the node of the last attempt. */
  leaveNode(): void {
    if (this.#link) this.#scope.nodes.leave(this.#link);
  }

  /** Changes a write so that the next attempt does not meet `error`. Returns false if that is not allowed. */
  async #mend(write: kv.WriteOptions, error: errors.MksError): Promise<boolean> {
    const { nodes, idempotent } = this.#scope;
    if (error instanceof errors.ClientClock && write.lastSeen !== undefined) {
      nodes.clock.correct(error.clockMs);
      if (write.retried || this.#hasCorrectedClock) return false;
      this.#hasCorrectedClock = true;
    } else if (error instanceof errors.NotUpgraded && write.requiredLevel > 0) {
      nodes.notUpgradedUntil = now() + LEVEL_CHECK_PERIOD;
      write.requiredLevel = 0;
      if (!write.retried) return true;
      const keyspace = await this.#lookUpKeyspace();
      this.#hasReceipts = Boolean(keyspace?.linearizable || keyspace?.causal || keyspace?.dataType);
      if (this.#hasReceipts || !idempotent) return this.#hasReceipts;
    } else if (error instanceof errors.OutcomeUnknown && idempotent) {
      this.#unknown = error;
    } else {
      return false;
    }
    Object.assign(write, { requestId: newRequestId(this.#scope), retried: false, mayBeFirst: false, requiredLevel: 0 });
    return true;
  }

  /** The id of a plain write, if the caller knows it. The node that saw that id recognizes a retry soonest. */
  #idToRemember(): string | undefined {
    const write = this.#plan.repeat === "deduplicated" ? undefined : this.#write;
    return write && mayBeRetry(write) ? uuidText(write.requestId) : undefined;
  }

  /**
   * A node of 0.4.0 that stops ends `Kv.Session` with an error, and grpc-js then drops the last results. A plain write
   * can't be retried there, so every rolling restart would leave writes with unknown outcomes.
   */
  #mayPipeline(): boolean {
    return this.#plan.repeat !== "plain write" || this.#scope.nodes.isUpgraded || Boolean(this.#scope.idempotent);
  }

  /** Whether a node has learned before the client that its region was removed. */
  #hasStaleRegion(): boolean {
    const { nodes, region } = this.#scope;
    const isOwn = nodes.discovery.home.hasRegions && !region && this.effectiveAttempts === 0;
    return isOwn && this.#failure?.cause === ErrorCause.ERROR_CAUSE_UNKNOWN_REGION;
  }

  /** A retry that names a region asks only there for earlier attempts. So it names none if one went elsewhere. */
  #region(): string {
    const { nodes, region } = this.#scope;
    const name = regionOf(this.#scope);
    if (region || name === nodes.discovery.home.fixed || !this.#write || !mayBeRetry(this.#write)) return name;
    return nodes.namedRegions.get(uuidText(this.#write.requestId)) === name ? name : "";
  }

  async #attempt(link: Link): Promise<Response | errors.MksError> {
    const { nodes, attemptTimeoutMs, session, signal } = this.#scope;
    const { request, options, key, items, repeat, stages = 1, absent } = this.#plan;
    const method = this.#mayPipeline() ? this.#plan.method : { ...this.#plan.method, session: undefined };
    const { second, remaining } = this.#search;
    const wait = Math.min(attemptTimeoutMs, remaining);
    if (options) {
      const deadline = (wait - Math.min(wait / 5, ANSWER_MARGIN_MAX)) / stages;
      options.deadlineMs = BigInt(Math.max(1, Math.trunc(deadline)));
      if (session) options.session = session.token;
      // All attempts of a write name the same region.
      if (!this.#write || !this.#link) options.region = this.#region();
    }
    // Nodes take an old id for that of a retry, which they may have forgotten. No attempt has had an effect yet.
    if (this.#write?.requestId.length && !mayBeRetry(this.#write)) {
      renewRequestId(this.#scope, this.#write.requestId, this.#link && ID_AGE_MAX);
      this.#write.lastSeen = nodes.clock.lastSeen;
    }
    this.#link = link;
    let answer: Response | Failure = await (second && method.isHedged
      ? nodes.hedges.read([link, second], method, request, wait, signal)
      : repeat !== "never"
        ? watchedCall(link, method, request, wait, signal, (current) => this.#search.standIn(current))
        : link.call(method, request, wait, signal));
    const absence = answer instanceof Failure && answer.detail?.reason === "NOT_FOUND" ? answer.detail : undefined;
    if (absent && absence) answer = absent(absence);
    this.#failure = answer instanceof Failure ? answer : undefined;
    if (answer instanceof Failure) {
      const error = answer.toError(link.address, { key, items, isWrite: repeat !== "read" });
      if (error.mayHaveHappened) this.effectiveAttempts++;
      return error;
    }
    this.effectiveAttempts++;
    if (this.#write) nodes.clock.noteWritten((answer as { written?: bigint } | undefined)?.written);
    if (this.#write?.requiredLevel) nodes.isUpgraded = true;
    const token = (absence ?? (answer as { session?: Buffer } | undefined))?.session;
    if (session && token?.length) session.token = token;
    return answer;
  }

  /** The error of the whole request. It says "nothing was changed" only if no earlier attempt can still succeed. */
  async #outcomeAfter(last: errors.MksError): Promise<errors.MksError> {
    if (!this.#unknown) return last;
    // A linearizable keyspace records that it has rejected a retry, so no other attempt can succeed afterwards.
    const isRecorded =
      last instanceof errors.ConditionFailed ||
      (last instanceof errors.OperationRefused && (await this.#lookUpKeyspace())?.linearizable);
    return last.mayHaveHappened || isRecorded || last instanceof errors.Exists ? last : this.#unknown;
  }

  /** Undefined if no node tells the settings. A retry then counts as unsafe. */
  #lookUpKeyspace(): Promise<KeyspaceDefinition | undefined> {
    const timeoutMs = Math.min(this.#search.remaining, LOOKUP_TIMEOUT + this.#scope.attemptTimeoutMs);
    this.#definition ??= definitionOf({ ...this.#scope, timeoutMs }).catch((caught) => {
      ownError(this.#scope, caught);
      return undefined;
    });
    return this.#definition;
  }
}
