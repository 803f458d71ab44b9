// Optimistic transactions: a function reads keys and buffers writes, and runs again if a key that it read has changed.

import { type Checks, check, checkOptions, type Data, type Key, keyId, toKey } from "../arguments.js";
import { type Entry, entryOf } from "../entries.js";
import { ConditionFailed, Invalid } from "../errors.js";
import * as kv from "../generated/mks/v1/kv.js";
import { EXPIRY, type Expiry, toCondition } from "../options.js";
import { now } from "../waiting.js";
import type { Place } from "../windows.js";
import { get, KEEP_TTL, type KeepTtl } from "./keys.js";
import { ownError, type Scope } from "./scope.js";
import { type Item, sendItems, type TransactItem, toItem } from "./transact.js";
import { type Updates, waitForEarlierLosers } from "./update.js";

/**
 * After each further conflict, a transaction pauses twice as long, up to the time of this many runs. Otherwise N
 * clients on one key would need about N runs for each commit. Unlike an update, a run reads its keys again, so the
 * pause outdates nothing.
 */
const RUNS_SKIPPED_MAX = 32;
const PAUSE_MAX = 2_000;

/** The lifetime of a value that a transaction writes. */
export interface Lifetime extends KeepTtl, Expiry {}

const LIFETIME: Checks<Lifetime> = { ...KEEP_TTL, ...EXPIRY };

/** What the function of `client.transaction` reads and writes with. Writes are buffered, so they are not awaited. */
export interface Transaction {
  /** Returns the same transaction for the keys of another keyspace. */
  keyspace(name: string): Transaction;
  /**
   * Reads a key. The transaction commits only if the key has not changed by then. After a put or a delete of the key,
   * the entry shows that write, without a revision or an expiry.
   */
  get(key: Key): Promise<Entry>;
  /** Buffers a put, which replaces an earlier put or delete of the key. */
  put(key: Key, value: Data, lifetime?: Lifetime): void;
  /** Buffers a delete, which replaces an earlier put of the key. */
  delete(key: Key): void;
  /** Buffers an operation of the keyspace's data type. It must be the key's only write, and no read may follow. */
  apply(key: Key, operation: Data, lifetime?: Lifetime): void;
}

/** One run of the function. Its maps are by `keyId`. */
class Run {
  readonly #reads = new Map<string, { key: kv.Key; entry: Entry }>();
  /** In the order of their first writes. */
  readonly #writes = new Map<string, Item>();
  /** The time that its reads have taken. */
  spent = 0;
  hasEnded = false;

  /** With `pauses`, a read first waits for the pause after a win of its key. */
  constructor(readonly pauses: Updates | undefined) {}

  get hasWrites(): boolean {
    return this.#writes.size > 0;
  }

  /** Whether the reads can't be torn: there is none, or a single linearizable one. */
  get isWhole(): boolean {
    return this.#reads.size <= 1 && [...this.#reads.values()].every(({ entry }) => entry.revision !== 0n);
  }

  /** Each read as a condition. In a keyspace without revisions, the node refuses it and explains why. */
  checks(): Map<string, Item> {
    const checks = new Map<string, Item>();
    for (const [id, { key, entry }] of this.#reads) {
      checks.set(id, { key, condition: toCondition({ ifRevision: entry.revision }), keepTtl: false });
    }
    return checks;
  }

  /** The writes, and then a check of each key that was only read. */
  items(): Item[] {
    const items = new Map(this.#writes);
    for (const [id, check] of this.checks()) items.set(id, { ...(items.get(id) ?? check), condition: check.condition });
    return [...items.values()];
  }

  handle(scope: Scope): Transaction {
    const write = (item: TransactItem, lifetime: Lifetime = {}) => {
      checkOptions(lifetime, LIFETIME);
      this.#write(toItem(scope, { ...item, ...lifetime }));
    };
    return {
      keyspace: (keyspace) => {
        check.name(keyspace, "the name of a keyspace");
        return this.handle({ ...scope, keyspace });
      },
      get: async (key) => this.#get(scope, toKey(scope.keyspace, key)),
      put: (key, value, lifetime) => write({ put: key, value }, lifetime),
      delete: (key) => write({ delete: key }),
      apply: (key, operation, lifetime) => write({ apply: key, operation }, lifetime),
    };
  }

  async #get(scope: Scope, key: kv.Key): Promise<Entry> {
    this.#checkOpen();
    const id = keyId(key);
    const written = this.#writes.get(id);
    if (written?.apply) {
      throw new Invalid(
        "a transaction can't read a key after an operation on it, because only the nodes can apply that. " +
          "Nothing was changed; read the key first",
      );
    }
    if (written)
      return entryOf(key, { version: written.put && kv.Version.create({ value: Buffer.from(written.put) }) });
    const known = this.#reads.get(id);
    if (known) return known.entry;
    await this.pauses?.pauseBefore(scope, id);
    const sent = now();
    // With a weaker quorum, the read would not be linearizable.
    const entry = await get({ ...scope, r: undefined }, key);
    this.spent += now() - sent;
    // A concurrent read of the key may have ended first.
    return this.#reads.getOrInsert(id, { key, entry }).entry;
  }

  #write(item: Item): void {
    this.#checkOpen();
    const id = keyId(item.key);
    const earlier = this.#writes.get(id);
    if (earlier && (earlier.apply || item.apply)) {
      throw new Invalid(
        "an operation must be the only write of its key in a transaction. " +
          "Nothing was changed; combine the writes into one",
      );
    }
    this.#writes.set(id, earlier && item.keepTtl ? keepingTtlOf(earlier, item) : item);
  }

  /** The write of a task that outlives its run would be lost without an error. */
  #checkOpen(): void {
    if (this.hasEnded)
      throw new TypeError("the function of this transaction has ended; use a transaction only inside it");
  }
}

/** The one write that does what `earlier` and then `item` would. The expiry to keep is the one that `earlier` leaves. */
function keepingTtlOf(earlier: Item, item: Item): Item {
  const { ttlMs, expiresMs, keepTtl } = earlier;
  return earlier.delete ? { ...item, keepTtl: false } : { ...item, ttlMs, expiresMs, keepTtl };
}

/** The runs of one transaction. Each method returns false if the function must run again. */
class Steps {
  /** The key of the first conflict, and the place among its losers. With one place, no two wait for each other. */
  contest: { id: string; place: Place } | undefined;
  #runsSkipped = 1;

  constructor(
    readonly scope: Scope,
    readonly updates: Updates,
  ) {}

  async commit(run: Run): Promise<boolean> {
    if (!run.hasWrites) return this.validate(run);
    const sent = now();
    try {
      if (!(await this.#send(run, run.items()))) return false;
    } catch (caught) {
      // A data type or a validator may have refused what the function has made of torn reads.
      const { item, mayHaveHappened } = ownError(this.scope, caught);
      if (item === undefined || mayHaveHappened || (await this.validate(run))) throw caught;
      return false;
    }
    if (this.contest) this.updates.noteWin(this.contest.id, run.spent + now() - sent);
    return true;
  }

  async validate(run: Run): Promise<boolean> {
    return run.isWhole || this.#send(run, [...run.checks().values()]);
  }

  async #send(run: Run, items: Item[]): Promise<boolean> {
    const sent = now();
    try {
      await sendItems(this.scope, items);
      return true;
    } catch (caught) {
      const error = ownError(this.scope, caught);
      if (!(error instanceof ConditionFailed)) throw error;
      const lost = items[error.item ?? 0];
      if (this.contest) {
        this.#runsSkipped = Math.min(2 * this.#runsSkipped, RUNS_SKIPPED_MAX);
        const pause = Math.min((run.spent + now() - sent) * this.#runsSkipped, PAUSE_MAX);
        await this.scope.nodes.sleep((pause * (1 + Math.random())) / 2, this.scope.signal);
      } else if (lost) {
        const id = keyId(lost.key);
        this.contest = { id, place: this.updates.joinLosers(id) };
        await waitForEarlierLosers(this.scope, this.contest.place);
      }
      return false;
    }
  }
}

export async function transaction<T>(
  scope: Scope,
  updates: Updates,
  work: (txn: Transaction) => T | Promise<T>,
): Promise<T> {
  const steps = new Steps(scope, updates);
  try {
    for (;;) {
      scope.signal?.throwIfAborted();
      // A loser that paused between its reads would outdate what it has read.
      const run = new Run(steps.contest ? undefined : updates);
      const [outcome] = await Promise.allSettled([Promise.try(work, run.handle(scope))]);
      run.hasEnded = true;
      if (outcome.status === "rejected") {
        if (await steps.validate(run)) throw outcome.reason;
      } else if (await steps.commit(run)) {
        return outcome.value;
      }
    }
  } finally {
    steps.contest?.place.leave();
  }
}
