// The options that several calls share, each with its checks and its form in the gRPC API.

import { isUint8Array } from "node:util/types";
import { type Checks, check, must } from "./arguments.js";
import { EMPTY, type Entry, type Written } from "./entries.js";
import * as kv from "./generated/mks/v1/kv.js";

export interface CallOptions {
  /** Ends the call, which then throws the signal's reason. An aborted write may still take effect. */
  signal?: AbortSignal | undefined;
}

export const CALL: Checks<CallOptions> = { signal: must("an AbortSignal", (value) => value instanceof AbortSignal) };

export interface WriteOptions extends CallOptions {
  /** An idempotency key: the `requestId` of an error, to send the failed write again, or a UUID of your own. */
  requestId?: string | undefined;
}

export const WRITE: Checks<WriteOptions> = {
  ...CALL,
  requestId: must("a UUID", (value) => typeof value === "string" && /^[\da-f]{32}$/i.test(value.replaceAll("-", ""))),
};

export interface Ttl {
  /** The lifetime of the value in milliseconds, or `Infinity`. It overrides the keyspace's default lifetime. */
  ttlMs?: number | undefined;
}

export const TTL: Checks<Ttl> = { ttlMs: check.duration };

/** Nodes take zero as "never expires". So a short lifetime is rounded up. */
export function toTtl({ ttlMs }: Ttl): bigint | undefined {
  if (ttlMs === undefined) return undefined;
  return ttlMs === Infinity ? 0n : BigInt(Math.ceil(ttlMs));
}

export interface Expiry {
  /** The end of the value's lifetime, instead of `ttlMs`. */
  expires?: Date | undefined;
}

export const EXPIRY: Checks<Expiry> = { expires: check.date };

export function toExpiry({ expires }: Expiry): bigint | undefined {
  return expires && BigInt(Math.max(1, expires.getTime()));
}

/** What a put or a delete expects of the key. */
export interface Basis {
  /** In a causal keyspace: the read or the write whose versions this write replaces, or its `context`. */
  context?: Entry | Written | Uint8Array | undefined;
  /** In a linearizable keyspace: write only if the key has a value. */
  ifPresent?: boolean | undefined;
  /** In a linearizable keyspace: write only if the key has this revision. Zero means absent. */
  ifRevision?: bigint | undefined;
}

export const BASIS: Checks<Basis> = {
  context: must(
    "the result of a read or a write, or its context",
    (value) => isUint8Array(value) || isUint8Array((value as Written | null)?.context),
  ),
  ifPresent: check.boolean,
  ifRevision: must("a bigint of 64 bits", (value) => typeof value === "bigint" && BigInt.asUintN(64, value) === value),
};

export interface PutBasis extends Basis {
  /** In a linearizable keyspace: write only if the key has no value. */
  ifAbsent?: boolean | undefined;
}

export const PUT_BASIS: Checks<PutBasis> = { ...BASIS, ifAbsent: check.boolean };

export function toContext({ context }: Basis): Buffer {
  return context ? Buffer.from(isUint8Array(context) ? context : context.context) : EMPTY;
}

export function toCondition({ ifAbsent, ifPresent, ifRevision }: PutBasis): kv.Condition | undefined {
  if ([ifAbsent, ifPresent, ifRevision !== undefined].filter(Boolean).length > 1) {
    throw new TypeError("a write takes only one of ifAbsent, ifPresent and ifRevision");
  }
  if (ifAbsent || ifRevision === 0n) return { absent: true };
  if (ifPresent) return { present: true };
  return ifRevision === undefined ? undefined : { revision: ifRevision };
}

export interface Quorums {
  /** The number of owners that must answer a read. */
  r?: number | undefined;
  /** The number of owners that must store a write. */
  w?: number | undefined;
  /** Whether a write survives only a crash of the process, or also a power cut. */
  durability?: "os" | "sync" | undefined;
}

export const QUORUMS: Checks<Quorums> = {
  r: check.count,
  w: check.count,
  durability: must('"os" or "sync"', (value) => value === "os" || value === "sync"),
};

export function toDurability({ durability }: Quorums): kv.Durability {
  if (durability === undefined) return kv.Durability.DURABILITY_UNSPECIFIED;
  return durability === "os" ? kv.Durability.DURABILITY_OS : kv.Durability.DURABILITY_SYNC;
}

/** The options that a client applies to all its requests. */
export interface RequestDefaults extends Quorums {
  /** Whether fallback nodes count towards `w` if owners are down. */
  sloppy?: boolean | undefined;
  /** The number of zones that must acknowledge a write or answer a read. */
  nodeConfirms?: number | undefined;
  /** The time for one request with all its retries. Default: 20,000. */
  timeoutMs?: number | undefined;
  /**
   * If the retry of a put, touch, delete or batch can't tell whether it took effect, sends it again as a new write. It
   * may then take effect twice, and so overwrite a later write or leave a sibling.
   */
  idempotent?: boolean | undefined;
  /**
   * For a new client: the region that it stays in. For `client.options`: the region in which requests need their
   * quorum, or `all`.
   */
  region?: string | undefined;
}

export const REQUEST_DEFAULTS: Checks<RequestDefaults> = {
  ...QUORUMS,
  sloppy: check.boolean,
  nodeConfirms: check.count,
  timeoutMs: check.duration,
  idempotent: check.boolean,
  region: check.name,
};
