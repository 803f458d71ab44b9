// Reads of many keys.

import { type Checks, check } from "../arguments.js";
import { type Entry, newEntry } from "../entries.js";
import type { MksError } from "../errors.js";
import type * as kv from "../generated/mks/v1/kv.js";
import { CALL, type CallOptions } from "../options.js";
import { errorOf } from "../transport/failures.js";
import { Kv } from "../transport/methods.js";
import { ITEMS_MAX } from "./batches.js";
import { Call } from "./call.js";
import { inTurn, readOptions, type Scope } from "./scope.js";

export interface GetManyOptions extends CallOptions {
  /** Reads all keys at one instant. That takes up to 100 keys of a linearizable keyspace. */
  consistent?: boolean | undefined;
}

export const GET_MANY: Checks<GetManyOptions> = { consistent: check.boolean, ...CALL };

export async function getMany(scope: Scope, keys: kv.Key[]): Promise<Entry[]> {
  const found = new Map<kv.Key, Entry>();
  const waiting = [...keys];
  let size = ITEMS_MAX;
  while (waiting.length > 0) {
    const part = waiting.splice(-size);
    await inTurn(scope, () => getSome(scope, part, found));
    const unread = part.filter((key) => !found.has(key));
    waiting.push(...unread);
    // A response holds few large values, and a rate limit counts every key that was asked for.
    size = Math.min(2 * (part.length - unread.length), ITEMS_MAX);
  }
  return keys.map((key) => found.get(key) as Entry);
}

/** Reads at least one of the keys, and as many as fit into a response. Keys that fail are asked for again. */
async function getSome(scope: Scope, keys: kv.Key[], found: Map<kv.Key, Entry>): Promise<void> {
  const options = readOptions(scope);
  const request = { keys, options };
  const call = new Call(scope, { method: Kv.getMany, request, repeat: "read", key: keys[0], options });
  for (;;) {
    const { results } = await call.send();
    const failed = new Map<kv.Key, MksError>();
    for (const [at, key] of request.keys.entries()) {
      const result = results[at];
      if (result?.found) found.set(key, newEntry(key.partitionKey, key.sortKey, result.found));
      else if (result) failed.set(key, errorOf(result.error, { key }));
    }
    const errors = [...failed.values()];
    const worst = errors.find((error) => !error.isTransient) ?? errors[0];
    if (!worst) return;
    if (!(await call.tryAgain(worst))) throw worst;
    request.keys = [...failed.keys()];
  }
}
