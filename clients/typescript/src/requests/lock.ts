// A lock with a lifetime and a fencing token.

import { type Checks, numberThatIs } from "../arguments.js";
import { LockHeld, LockLost } from "../errors.js";
import type * as kv from "../generated/mks/v1/kv.js";
import { CALL, type CallOptions } from "../options.js";
import { Backoff, Flag, nothing, now } from "../waiting.js";
import { Lease, TTL_MIN } from "./lease.js";
import { ownError, type Scope } from "./scope.js";

const TTL = 10_000;
const TTL_MAX = 365 * 86_400_000;
/** A failed acquisition waits this long for its key to be removed. The removal then continues in the background. */
const ABANDON_WAIT = 3_000;

/** The `signal` ends only the wait for the lock. */
export interface LockOptions extends CallOptions {
  /** If the holder dies, the lock is free within this time. Default: 10,000. */
  ttlMs?: number | undefined;
  /** The time to wait for another holder, before `LockHeld` is thrown. Default: `Infinity`. */
  waitMs?: number | undefined;
}

export const LOCK: Checks<LockOptions> = {
  ttlMs: numberThatIs(`between ${TTL_MIN} milliseconds and 365 days`, (value) => value >= TTL_MIN && value <= TTL_MAX),
  waitMs: numberThatIs("zero or more milliseconds", (value) => value >= 0),
  ...CALL,
};

/** An acquired lock. It is renewed in the background until its release, which `await using` can do. */
export class Lock {
  /** A number above that of every earlier holder. Pass it with each change to the protected resource. */
  readonly fencingToken: bigint;
  readonly #lease: Lease;
  #released: Promise<void> | undefined;

  constructor(lease: Lease) {
    this.fencingToken = lease.fencingToken;
    this.#lease = lease;
  }

  /** Aborts with `LockLost` when the lock is lost. Pass it to the work that the lock protects. */
  get signal(): AbortSignal {
    this.#lease.remaining();
    return this.#lease.lost;
  }

  /** The time for which the lock stays valid without a further renewal. Zero if it is not held. */
  get remainingMs(): number {
    return this.#lease.remaining();
  }

  /** Whether this process may still rely on the lock. A lost lock never becomes valid again. */
  get held(): boolean {
    return this.remainingMs > 0;
  }

  /**
   * Frees the lock, unless another client holds it by now. Throws `LockLost` if the lock was lost. After any other
   * error, the lock is free within its lifetime. Further calls only wait for the first one.
   */
  release(): Promise<void> {
    if (this.#released) return this.#released.catch(nothing);
    this.#released = this.#lease.release().finally(() => this.#lease.lost.throwIfAborted());
    return this.#released;
  }

  /** Releases the lock, and throws only `LockLost`. The work is done, so another error would mislead the caller. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.release().catch((error) => {
      if (error instanceof LockLost) throw error;
      warnNotReleased(this.#lease, error);
    });
  }
}

/** While it waits for another holder, the client tolerates an unavailable cluster for one lifetime. */
export async function acquire(scope: Scope, key: kv.Key, options: LockOptions): Promise<Lock> {
  const { ttlMs = TTL, waitMs = Infinity } = options;
  const end = now() + waitMs;
  const backoff = new Backoff();
  let answered = -Infinity;
  for (;;) {
    const lease = new Lease(scope, key, ttlMs);
    try {
      if (await lease.acquire()) return new Lock(lease);
      answered = now();
    } catch (caught) {
      await abandon(lease);
      const error = ownError(scope, caught);
      if (!(error.isTransient || error.mayHaveHappened) || now() > Math.min(answered + ttlMs, end)) throw error;
    }
    if (answered >= end) throw new LockHeld(`${lease.name} is held by ${lease.holder}; try later`);
    await scope.nodes.sleep(Math.min(backoff.next(), end - now()), scope.signal);
  }
}

export async function holding<T>(lock: Lock, work: (lock: Lock) => T | Promise<T>): Promise<T> {
  let result: T;
  try {
    result = await work(lock);
  } catch (error) {
    await lock[Symbol.asyncDispose]().catch((lost: LockLost) => {
      // Node.js wraps the reason of a signal in an `AbortError`.
      throw error instanceof Error && error.name === "AbortError" && error.cause === lost ? lost : error;
    });
    throw error;
  }
  await lock[Symbol.asyncDispose]();
  return result;
}

async function abandon(lease: Lease): Promise<void> {
  const removed = new Flag();
  void lease
    .abandon()
    .catch((error) => warnNotReleased(lease, error))
    .finally(() => removed.set());
  await removed.wait(ABANDON_WAIT);
}

function warnNotReleased(lease: Lease, error: unknown): void {
  process.emitWarning(`${lease.name} was not released, and is free within its lifetime: ${error}`, "MksWarning");
}
