// Reads and writes of one key.

import { type Checks, check } from "../arguments.js";
import { type Entry, entryOf } from "../entries.js";
import type { ConditionFailed } from "../errors.js";
import type * as kv from "../generated/mks/v1/kv.js";
import {
  BASIS,
  type Basis,
  EXPIRY,
  type Expiry,
  PUT_BASIS,
  type PutBasis,
  TTL,
  type Ttl,
  toCondition,
  WRITE,
  type WriteOptions,
} from "../options.js";
import { overruled } from "../transport/failures.js";
import { Kv } from "../transport/methods.js";
import { send } from "./call.js";
import { readOptions, type Scope, writeOptions } from "./scope.js";

export interface KeepTtl extends Ttl {
  /** The key keeps its expiry. Another lifetime then applies only if the key is absent. */
  keepTtl?: boolean | undefined;
}

export interface PutOptions extends WriteOptions, KeepTtl, Expiry, PutBasis {}
export interface DeleteOptions extends WriteOptions, Basis {}
export interface TouchOptions extends WriteOptions, Ttl, Expiry, Pick<Basis, "ifRevision"> {}

export const KEEP_TTL: Checks<KeepTtl> = { ...TTL, keepTtl: check.boolean };
export const PUT: Checks<PutOptions> = { ...KEEP_TTL, ...EXPIRY, ...PUT_BASIS, ...WRITE };
export const DELETE: Checks<DeleteOptions> = { ...BASIS, ...WRITE };
export const TOUCH: Checks<TouchOptions> = { ...TTL, ...EXPIRY, ifRevision: BASIS.ifRevision, ...WRITE };

export async function get(scope: Scope, key: kv.Key): Promise<Entry> {
  const request = { key, options: readOptions(scope) };
  return entryOf(key, await send(scope, { method: Kv.get, request, repeat: "read", absent: absence, ...request }));
}

function absence({ context, session }: kv.ErrorDetail): kv.GetResponse {
  return { version: undefined, siblings: [], context, session };
}

export async function currentAfter(scope: Scope, key: kv.Key, failed: ConditionFailed): Promise<Entry> {
  return failed.valueOmitted ? get(scope, key) : failed.current;
}

export function put(
  scope: Scope,
  key: kv.Key,
  value: Buffer,
  given: PutOptions,
  options = writeOptions(scope, given),
): Promise<kv.WriteResponse> {
  const put = { key, value, options };
  const condition = toCondition(given);
  // Only linearizable keyspaces take conditions, so the retry of a conditional write is safe in any keyspace.
  const repeat = condition ? "deduplicated" : "plain write";
  if (!condition && !given.keepTtl) return send(scope, { method: Kv.put, request: put, repeat, key, options });
  const method = given.keepTtl ? Kv.putKeepingTtl : Kv.putIf;
  return send(scope, { method, request: { put, condition }, repeat, key, options });
}

export async function remove(scope: Scope, key: kv.Key, given: DeleteOptions): Promise<kv.WriteResponse> {
  const plain = { key, options: writeOptions(scope, given) };
  const condition = toCondition(given);
  const written = await (condition
    ? send(scope, { method: Kv.deleteIf, request: { delete: plain, condition }, repeat: "deduplicated", ...plain })
    : send(scope, { method: Kv.delete, request: plain, repeat: "plain write", ...plain }));
  if (written.overruled) throw overruled();
  return written;
}

export async function touch(scope: Scope, key: kv.Key, given: TouchOptions): Promise<boolean> {
  const options = writeOptions(scope, given);
  const request = { key, options, condition: toCondition(given) };
  const repeat = request.condition ? "deduplicated" : "plain write";
  const written = await send(scope, { method: Kv.touch, request, repeat, key, options, absent: () => undefined });
  return written !== undefined;
}
