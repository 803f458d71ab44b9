// The keyspace and the options with which a client sends requests.

import { randomUUID } from "node:crypto";
import { keyId } from "../arguments.js";
import { EMPTY } from "../entries.js";
import { Busy, MksError } from "../errors.js";
import type * as kv from "../generated/mks/v1/kv.js";
import {
  type Basis,
  type CallOptions,
  type Expiry,
  type RequestDefaults,
  type Ttl,
  toContext,
  toDurability,
  toExpiry,
  toTtl,
  type WriteOptions,
} from "../options.js";
import type { RetryBudget } from "../transport/budget.js";
import type { Nodes } from "../transport/nodes.js";
import type { Semaphore } from "../waiting.js";
import type { Kinds } from "./kinds.js";

export interface Scope extends Readonly<RequestDefaults & CallOptions> {
  readonly nodes: Nodes;
  readonly kinds: Kinds;
  readonly keyspace: string;
  readonly timeoutMs: number;
  readonly attemptTimeoutMs: number;
  /** Limits the requests that run at once. That of a session admits one, so each has the token of the last one. */
  readonly turns?: Semaphore;
  /** Pays for retries instead of the budget of the client. */
  readonly budget?: RetryBudget;
  readonly session?: { token: Buffer };
}

export function withSignal(scope: Scope, { signal }: CallOptions): Scope {
  return signal ? { ...scope, signal } : scope;
}

/** Returns a caught error of a request. Throws anything else again, also the signal's reason, such as `LockLost`. */
export function ownError({ signal }: Scope, caught: unknown): MksError {
  if (caught instanceof MksError && caught !== signal?.reason) return caught;
  throw caught;
}

const UUID_V7 = /^.{12}7.{3}[89ab]/i;
const WAITED_TOO_LONG =
  "the request waited too long behind others of this client, and was not sent; send fewer at once";

export async function inTurn<T>({ turns, timeoutMs, signal }: Scope, request: () => Promise<T>): Promise<T> {
  if (turns && !(await turns.acquire(timeoutMs, signal))) throw new Busy(WAITED_TOO_LONG);
  try {
    return await request();
  } finally {
    turns?.release();
  }
}

/**
 * Runs a write when the client has few enough others on their way to its keys. It takes all its places at once, so two
 * batches never wait for each other.
 */
export async function inWindow<T>(scope: Scope, keys: kv.Key[], write: () => Promise<T>): Promise<T> {
  const { nodes, timeoutMs, signal } = scope;
  if (!nodes.discovery.mayBeLinearizable(scope.keyspace)) return write();
  const places = [...new Set(keys.map(keyId))].map((name) => nodes.writes.join(name));
  try {
    for (const { admitted } of places) {
      if (admitted && !(await admitted.wait(timeoutMs, signal))) throw new Busy(WAITED_TOO_LONG);
    }
    return await write();
  } finally {
    for (const place of places) place.leave();
  }
}

/** The region that a request names. Empty in a cluster without regions. */
export function regionOf({ region, nodes }: Scope): string {
  return region ?? nodes.discovery.home.name;
}

export function readOptions({ r, nodeConfirms = 0 }: Scope): kv.ReadOptions {
  return { r, nodeConfirms, deadlineMs: undefined, session: EMPTY, region: "", requiredLevel: 0 };
}

export function writeOptions(scope: Scope, options: WriteOptions & Ttl & Expiry & Basis): kv.WriteOptions {
  return {
    w: scope.w,
    durability: toDurability(scope),
    sloppy: scope.sloppy ?? false,
    nodeConfirms: scope.nodeConfirms ?? 0,
    requestId: options.requestId ? uuidBytes(options.requestId) : newRequestId(scope),
    // The client can't know whether the caller has sent this id before. `Call` marks an id that has no time.
    retried: options.requestId !== undefined && UUID_V7.test(options.requestId.replaceAll("-", "")),
    mayBeFirst: options.requestId !== undefined,
    lastSeen: undefined,
    ttlMs: toTtl(options),
    expiresMs: toExpiry(options),
    context: toContext(options),
    deadlineMs: undefined,
    session: EMPTY,
    region: "",
    requiredLevel: 0,
  };
}

/** Returns a UUIDv7 (RFC 9562). Its creation time tells a node whether it could have seen the request before. */
export function newRequestId(scope: Scope): Buffer {
  const id = uuidBytes(randomUUID());
  renewRequestId(scope, id);
  id.writeUInt8(0x70 | (id.readUInt8(6) & 0x0f), 6);
  // If a program sends the write again with this id, the ending tells a node that it can't be the first attempt.
  id.write("mks", 13, "ascii");
  return id;
}

/** Sets the time in a UUIDv7 to now, if it is at least `ageMin` old. */
export function renewRequestId({ nodes }: Scope, id: Buffer, ageMin = -Infinity): void {
  const time = nodes.clock.now();
  if (time - id.readUIntBE(0, 6) >= ageMin) id.writeUIntBE(time, 0, 6);
}

function uuidBytes(uuid: string): Buffer {
  return Buffer.from(uuid.replaceAll("-", ""), "hex");
}

export function uuidText(id: Buffer): string {
  return id.toString("hex").replace(/(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
}
