// Read-modify-write of one key.

import { type Checks, check, type Data, keyId, toBytes } from "../arguments.js";
import { ConditionFailed } from "../errors.js";
import type * as kv from "../generated/mks/v1/kv.js";
import { CALL, type CallOptions } from "../options.js";
import { Recent } from "../recent.js";
import { now } from "../waiting.js";
import { type Place, Windows } from "../windows.js";
import { currentAfter, get, KEEP_TTL, type KeepTtl, put } from "./keys.js";
import type { Scope } from "./scope.js";

/** The winner of a contested update pauses for the time of this many attempts. */
const ATTEMPTS_SKIPPED = 16;
const PAUSE_MAX = 1_000;
const PAUSED_KEYS_MAX = 64;

/** Makes the new value from the old one, which is undefined if the key is absent. */
export type Updater = (value: Buffer | undefined) => Data | Promise<Data>;

export interface UpdateOptions extends CallOptions, KeepTtl {
  /** Makes one value of siblings. Without it, siblings throw `Conflict`. */
  merge?: ((siblings: Buffer[]) => Data | Promise<Data>) | undefined;
}

export const UPDATE: Checks<UpdateOptions> = { merge: check.function, ...KEEP_TTL, ...CALL };

/**
 * After a conflict, the client that is closest to the key's coordinator wins the next round, and could starve all
 * others. A pause would only outdate a loser's value, so the winner pauses before it updates that key again.
 */
export class Updates {
  readonly #pausedUntil = new Recent<string, number>(PAUSED_KEYS_MAX);
  /**
   * The updates and transactions that have lost their first attempt. Only one wins each round, so N of them would
   * need N * N / 2 attempts if all tried again at once.
   */
  readonly #losers = new Windows(1);

  /** Waits for the end of the pause after a win. `id` is a `keyId`. */
  async pauseBefore({ nodes, signal }: Scope, id: string): Promise<void> {
    const pause = (this.#pausedUntil.get(id) ?? 0) - now();
    if (pause > 0) await nodes.sleep(pause, signal);
  }

  /** Begins the pause after a contested write, whose attempts took `attemptMs` each. */
  noteWin(id: string, attemptMs: number): void {
    this.#pausedUntil.set(id, now() + Math.min(attemptMs * ATTEMPTS_SKIPPED, PAUSE_MAX));
  }

  joinLosers(id: string): Place {
    return this.#losers.join(id);
  }

  async run(scope: Scope, key: kv.Key, change: Updater, options: UpdateOptions): Promise<kv.WriteResponse> {
    const { merge, ttlMs } = options;
    const id = keyId(key);
    await this.pauseBefore(scope, id);
    let entry = await get(scope, key);
    let spent = 0;
    let place: Place | undefined;
    try {
      for (let attempts = 1; ; attempts++) {
        const needsMerge = merge && entry.versions.length > 1;
        const old = needsMerge ? toBytes(await merge(entry.values), "the result of merge") : entry.value;
        const value = toBytes(await change(old), "the new value");
        const keeps = entry.exists && (options.keepTtl || ttlMs === undefined);
        // A sloppy put can't ask the owners for the expiry, so it sends the one that was read.
        const keepTtl = keeps && !scope.sloppy;
        if (entry.context.length > 0) {
          // The value may also expire before the put, which must not make it permanent.
          const leftMs = entry.expires ? Math.max(1, entry.expires.getTime() - Date.now()) : Infinity;
          return put(scope, key, value, { ttlMs: keeps ? leftMs : ttlMs, keepTtl, context: entry });
        }
        const sent = now();
        try {
          // In a keyspace that is neither causal nor linearizable, the node refuses the condition and explains why.
          const written = await put(scope, key, value, { ttlMs, keepTtl, ifRevision: entry.revision });
          if (attempts > 1) this.noteWin(id, (spent + now() - sent) / attempts);
          return written;
        } catch (error) {
          scope.signal?.throwIfAborted();
          if (!(error instanceof ConditionFailed)) throw error;
          spent += now() - sent;
          place ??= this.joinLosers(id);
          const hasWaited = attempts === 1 && (await waitForEarlierLosers(scope, place));
          entry = await (hasWaited ? get(scope, key) : currentAfter(scope, key, error));
        }
      }
    } finally {
      place?.leave();
    }
  }
}

/** Gives up if none of them ends within `timeoutMs`, because a caller's function may hang. */
export async function waitForEarlierLosers({ timeoutMs, signal }: Scope, { admitted, ahead }: Place): Promise<boolean> {
  if (!admitted) return false;
  for (let before = Infinity; ahead() < before && !admitted.isSet;) {
    before = ahead();
    await admitted.wait(timeoutMs, signal);
  }
  return true;
}
