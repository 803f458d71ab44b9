// One acquisition of a lock, which is one key of a linearizable keyspace.
//
// The holder puts the key if it is absent, and renews and deletes it on condition of the revision that it wrote last.
// `mks lock` and the other clients do the same, so all exclude each other.

import { randomBytes } from "node:crypto";
import { hostname, uptime } from "node:os";
import { printable, quoted } from "../entries.js";
import { ConditionFailed, Invalid, LockLost } from "../errors.js";
import type * as kv from "../generated/mks/v1/kv.js";
import { RetryBudget } from "../transport/budget.js";
import { Backoff, nothing, now } from "../waiting.js";
import { currentAfter, get, put, remove } from "./keys.js";
import { ownError, type Scope, uuidText, writeOptions } from "./scope.js";

/** The margin with the default clock limit. A lower limit does not shorten it, as a holder also needs time to stop. */
const MARGIN_MIN = 1_000;
/** The shortest part of a lifetime before the margin. A holder needs this time to renew its lock. */
const USABLE_MIN = 1_000;
export const TTL_MIN = MARGIN_MIN + USABLE_MIN;
const RENEWALS_PER_LIFETIME = 3;
/** A renewal must have time to leave a frozen node, so one attempt gets only this share of the lifetime. */
const ATTEMPTS_PER_LIFETIME = 5;
/** The next owner of a key takes over from a frozen one after a second. A shorter attempt could never succeed then. */
const ATTEMPT_TIMEOUT_MIN = 1_500;
/** Timers stand still during a suspend, so a long wait reads the clock this often. */
const CLOCK_CHECK_PERIOD = 500;
const HOLDER_BYTES_MAX = 200;
const LATE = "it was not renewed in time";
const REPLACED = "its key has expired, or another client has deleted or overwritten it";

/** On Linux, only the uptime includes the time of a suspend. */
const clock = process.platform === "linux" ? () => uptime() * 1_000 : now;

export class Lease {
  readonly name: string;
  fencingToken = 0n;
  /** After a refused acquisition: who has the lock. */
  holder = "another client";
  readonly #holderScope: Scope;
  readonly #key: kv.Key;
  readonly #ttlMs: number;
  readonly #value = Buffer.from(`process ${process.pid} on ${hostname()} (id ${randomBytes(8).toString("hex")})`);
  /** The holder's other calls must not use up the retries of a renewal. */
  readonly #budget = new RetryBudget();
  readonly #lost = new AbortController();
  readonly #ended = new AbortController();
  /** The highest `limits.clock_offset_max_ms` that a node has reported. */
  #clockOffsetMax = 0;
  #revision = 0n;
  /** The request id of a write that may have changed the key since `#revision`, or still may. */
  #unanswered: Buffer | undefined;
  /** When the latest acknowledged write was sent. Its lifetime began after that. */
  #sent = -Infinity;
  #validUntil = -Infinity;
  #expiryCause = LATE;

  constructor(scope: Scope, key: kv.Key, ttlMs: number) {
    this.name = `the lock ${quoted(key.partitionKey)}`;
    this.#holderScope = scope;
    this.#key = key;
    this.#ttlMs = ttlMs;
  }

  /** Aborts with `LockLost`. */
  get lost(): AbortSignal {
    return this.#lost.signal;
  }

  /** The time for which the lease stays valid. It notes a loss itself, because timers can be late. */
  remaining(): number {
    if (this.#ended.signal.aborted) return 0;
    const remaining = this.#validUntil - clock();
    if (this.#holderScope.nodes.closed.isSet) this.#lose("its client was closed");
    else if (remaining <= 0) this.#lose(this.#expiryCause);
    return this.#ended.signal.aborted ? 0 : remaining;
  }

  /** Returns false if another client holds the lock. */
  async acquire(): Promise<boolean> {
    const scope = { ...this.#scope, signal: this.#holderScope.signal };
    if (!(await this.#write(scope))) return false;
    if (this.#usable < USABLE_MIN) {
      throw new Invalid(
        `${this.name} was not acquired, because a ttlMs of ${this.#ttlMs} is too short for this cluster. ` +
          `A holder must stop ${this.#margin} ms before the lifetime ends, as limits.clock_offset_max_ms is ` +
          `${this.#clockOffsetMax}. Use at least ${this.#margin + USABLE_MIN}`,
      );
    }
    this.fencingToken = this.#revision;
    // After a slow answer, little or nothing of the lifetime may be left.
    if (clock() > this.#renewalDue && !(await this.#write(scope))) return false;
    this.#validUntil = this.#sent + this.#usable;
    void this.#renew();
    // This notes the loss in time, also while a renewal hangs.
    void this.#holdsUntil(Infinity);
    return true;
  }

  /** Ends the renewals, and deletes the key if it still has this lease's value. */
  async release(): Promise<void> {
    this.remaining();
    this.#ended.abort();
    let revision = this.#revision;
    while (revision) {
      try {
        // A retried delete gets the outcome of its first attempt, so it does not mistake its own effect for a loss.
        await remove(this.#scope, this.#key, { ifRevision: revision });
        return;
      } catch (error) {
        if (!(error instanceof ConditionFailed)) throw error;
        const mayBeRenewed = this.#unanswered !== undefined || this.#revision > revision;
        revision = mayBeRenewed ? await this.#ownRevision(this.#scope, error) : 0n;
      }
    }
    // A slow delete may find that the key has expired after the holder had finished.
    if (clock() < this.#sent + this.#usable) this.#lose(REPLACED);
  }

  /** Removes what a failed or aborted acquisition may have left. */
  async abandon(): Promise<void> {
    if (!this.#revision && this.#unanswered) {
      // A read could overtake the first write. After a retry with its id, that write can no longer take effect.
      const retry = { ttlMs: this.#ttlMs, ifAbsent: true, requestId: uuidText(this.#unanswered) };
      this.#revision = await put(this.#scope, this.#key, this.#value, retry).then(
        ({ revision }) => revision,
        (error) => (error instanceof ConditionFailed ? 0n : this.#ownRevision(this.#scope)),
      );
    }
    await this.release();
  }

  /** The lock counts as lost this long before its lifetime ends. Nodes expire it by their own clocks. */
  get #margin(): number {
    return Math.max(MARGIN_MIN, 2 * this.#clockOffsetMax);
  }

  get #usable(): number {
    return this.#ttlMs - this.#margin;
  }

  get #renewalDue(): number {
    return this.#sent + this.#usable / RENEWALS_PER_LIFETIME;
  }

  /** A renewal must not wait behind the holder's other requests, and always needs the majority. */
  get #scope(): Scope {
    const { nodes, kinds, keyspace, timeoutMs, attemptTimeoutMs: holderMs } = this.#holderScope;
    const share = Math.max(this.#usable / ATTEMPTS_PER_LIFETIME, ATTEMPT_TIMEOUT_MIN);
    return { nodes, kinds, keyspace, timeoutMs, attemptTimeoutMs: Math.min(holderMs, share), budget: this.#budget };
  }

  #lose(cause: string): void {
    const advice = "Another client may have held it meanwhile, so check the work that it protected";
    this.#ended.abort();
    this.#lost.abort(new LockLost(`${this.name} was lost before its release, as ${cause}. ${advice}`));
  }

  /** Waits until `time`. Returns false as soon as the lease is lost or released. */
  async #holdsUntil(time: number): Promise<boolean> {
    for (let remaining = this.remaining(); remaining > 0; remaining = this.remaining()) {
      const wait = Math.min(remaining, time - clock(), CLOCK_CHECK_PERIOD);
      if (wait <= 0) return true;
      await this.#holderScope.nodes.sleep(wait, this.#ended.signal).catch(nothing);
    }
    return false;
  }

  async #renew(): Promise<void> {
    let backoff = new Backoff();
    let due = this.#renewalDue;
    while (await this.#holdsUntil(due)) {
      try {
        const isOwn = await this.#write({ ...this.#scope, timeoutMs: this.remaining(), signal: this.#ended.signal });
        // A lock that has run out stays lost.
        if (this.remaining() === 0) return;
        if (!isOwn) return this.#lose(REPLACED);
        this.#validUntil = this.#sent + this.#usable;
        this.#expiryCause = LATE;
        backoff = new Backoff();
        due = this.#renewalDue;
      } catch (error) {
        this.#expiryCause = `${LATE} (${error})`;
        due = clock() + backoff.next();
      }
    }
  }

  /** Writes the value with a new lifetime. Returns false if the key belongs to another client, or has expired. */
  async #write(scope: Scope): Promise<boolean> {
    scope.signal?.throwIfAborted();
    const sent = clock();
    const options = writeOptions(scope, { ttlMs: this.#ttlMs });
    const earlier = this.#unanswered;
    this.#unanswered = options.requestId;
    try {
      const written = await put(scope, this.#key, this.#value, { ifRevision: this.#revision }, options);
      this.#clockOffsetMax = Math.max(this.#clockOffsetMax, Number(written.clockOffsetMaxMs));
      this.#revision = written.revision;
      this.#sent = sent;
      this.#unanswered = undefined;
      return true;
    } catch (caught) {
      const error = ownError(scope, caught);
      if (!error.mayHaveHappened) this.#unanswered = earlier;
      if (!(error instanceof ConditionFailed)) throw error;
      const revision = earlier && (await this.#ownRevision(scope, error));
      if (revision) {
        this.#revision = revision;
        return this.#write(scope);
      }
      this.holder = printable(error.current.value?.toString("utf8", 0, HOLDER_BYTES_MAX) || this.holder);
      return false;
    }
  }

  /** The key's revision if it has this lease's value, as after a write that took effect without an answer. */
  async #ownRevision(scope: Scope, failed?: ConditionFailed): Promise<bigint> {
    const current = await (failed ? currentAfter(scope, this.#key, failed) : get(scope, this.#key));
    return current.value?.equals(this.#value) ? current.revision : 0n;
  }
}
