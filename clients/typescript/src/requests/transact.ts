// Transactions whose items are known in advance, and consistent reads.

import {
  type Checks,
  check,
  checkOptions,
  type Data,
  type Key,
  keyId,
  optionalBytes,
  toBytes,
  toKey,
} from "../arguments.js";
import { bytesJson, type Entry, entryOf, expiryOf } from "../entries.js";
import * as kv from "../generated/mks/v1/kv.js";
import {
  BASIS,
  EXPIRY,
  type Expiry,
  type PutBasis,
  toCondition,
  toExpiry,
  toTtl,
  type WriteOptions,
} from "../options.js";
import { Kv } from "../transport/methods.js";
import { send } from "./call.js";
import { KEEP_TTL, type KeepTtl } from "./keys.js";
import { type Scope, writeOptions } from "./scope.js";

/** What all items of a transaction may have: a keyspace, and one condition. */
interface AnyItem extends Omit<PutBasis, "context"> {
  /** The name of the item's keyspace. Default: that of the client. */
  keyspace?: string | undefined;
}

export interface TransactPut extends AnyItem, KeepTtl, Expiry {
  put: Key;
  value: Data;
}

export interface TransactDelete extends AnyItem {
  delete: Key;
}

/** An operation of the keyspace's data type, such as `take 2`. */
export interface TransactApply extends AnyItem, KeepTtl, Expiry {
  apply: Key;
  operation: Data;
  /** Asks about the value right after the operation, with "" for all of it. The result has the `answer`. */
  question?: Data | undefined;
}

/** A condition on a key that the transaction leaves unchanged. */
export interface TransactCheck extends AnyItem {
  check: Key;
}

export interface TransactGet extends AnyItem {
  get: Key;
  /** Asks the keyspace's data type, with "" for the whole value. The result has the `answer` instead of `value`. */
  question?: Data | undefined;
}

export type TransactItem = TransactPut | TransactDelete | TransactApply | TransactCheck | TransactGet;

/** The key of one item, as a transaction has left it. */
export interface ItemResult {
  /** For `ifRevision`. Zero if the key is absent and was not written. */
  readonly revision: bigint;
  /** For a get: the value. Undefined if the key is absent. */
  readonly value: Buffer | undefined;
  /** For an operation: what the data type answered. */
  readonly reply: Buffer | undefined;
  /** The answer to the item's `question`. Undefined if the key is absent. */
  readonly answer: Buffer | undefined;
  readonly expires: Date | undefined;
  /** The timestamp of the key's version: Unix milliseconds * 65536 + a counter. */
  readonly written: bigint;
}

/** A transaction that has taken effect. */
export interface Committed {
  /**
   * The result of each item, in their order. Undefined if a retry has learned only that the transaction has committed,
   * or if the node lacks the memory for large results. A transaction without a write always has results.
   */
  readonly results: readonly ItemResult[] | undefined;
}

/** An item in the form of the gRPC API. */
export type Item = kv.TransactItem & { key: kv.Key };

const { ifPresent, ifRevision } = BASIS;
const ANY: Checks<AnyItem> = { keyspace: check.name, ifAbsent: check.boolean, ifPresent, ifRevision };
const WITH_LIFETIME = { ...ANY, ...KEEP_TTL, ...EXPIRY };
const PUT: Checks<TransactPut> = { put: check.key, value: check.data, ...WITH_LIFETIME };
const DELETE: Checks<TransactDelete> = { delete: check.key, ...ANY };
const APPLY: Checks<TransactApply> = {
  apply: check.key,
  operation: check.data,
  question: check.data,
  ...WITH_LIFETIME,
};
const CHECK: Checks<TransactCheck> = { check: check.key, ...ANY };
const GET: Checks<TransactGet> = { get: check.key, question: check.data, ...ANY };

export function toItem({ keyspace }: Scope, item: TransactItem): Item {
  check.object(item, "an item of a transaction");
  const on = (key: Key, given: KeepTtl & Expiry = {}): Item => ({
    key: toKey(item.keyspace ?? keyspace, key),
    condition: toCondition(item),
    ttlMs: toTtl(given),
    expiresMs: toExpiry(given),
    keepTtl: given.keepTtl ?? false,
  });
  if ("put" in item) {
    checkOptions(item, PUT);
    return { ...on(item.put, item), put: toBytes(item.value, "a value") };
  }
  if ("delete" in item) {
    checkOptions(item, DELETE);
    return { ...on(item.delete), delete: true };
  }
  if ("apply" in item) {
    checkOptions(item, APPLY);
    const question = optionalBytes(item.question);
    return { ...on(item.apply, item), apply: toBytes(item.operation, "an operation"), question };
  }
  if ("get" in item) {
    checkOptions(item, GET);
    const question = optionalBytes(item.question);
    return { ...on(item.get), ...(question ? { question } : { get: true }) };
  }
  if (!("check" in item))
    throw new TypeError("an item of a transaction needs one of put, delete, apply, check and get");
  checkOptions(item, CHECK);
  if (!toCondition(item)) throw new TypeError("a check needs one of ifAbsent, ifPresent and ifRevision");
  return on(item.check);
}

export function isWrite(item: Item): boolean {
  return Boolean(item.put ?? item.apply ?? item.delete);
}

/** Sends a transaction to the owners of its first written key. Without a write, it needs no request id. */
export async function sendItems(scope: Scope, items: Item[], given: WriteOptions = {}): Promise<kv.TransactResult[]> {
  if (items.length === 0) throw new TypeError("a transaction needs at least one item");
  const pivot = items.find(isWrite);
  const { key } = pivot ?? (items[0] as Item);
  const options = pivot ? writeOptions(scope, given) : kv.WriteOptions.create();
  const plan = { method: Kv.transact, request: { items, options }, options, key, items: items.map(({ key }) => key) };
  const { results } = await send(
    { ...scope, keyspace: key.keyspace },
    { ...plan, repeat: pivot ? "deduplicated" : "read" },
  );
  return results;
}

export async function transact(scope: Scope, given: TransactItem[], options: WriteOptions): Promise<Committed> {
  const items = given.map((item) => toItem(scope, item));
  const results = await sendItems(scope, items, options);
  return { results: results.length > 0 ? results.map(resultOf) : undefined };
}

function resultOf({ revision, value, reply, answer, expiresMs, written }: kv.TransactResult): ItemResult {
  const result = { revision, value, reply, answer, expires: expiryOf(expiresMs), written };
  return Object.defineProperty(result, "toJSON", { value: resultJson });
}

/** Lets `JSON.stringify` write a result, in the forms of `Entry.toJSON`. */
function resultJson(this: ItemResult): object {
  const [value, reply, answer] = [this.value, this.reply, this.answer].map((bytes) => bytes && bytesJson(bytes));
  return { ...this, revision: `${this.revision}`, value, reply, answer, written: `${this.written}` };
}

export async function getConsistent(scope: Scope, keys: kv.Key[]): Promise<Entry[]> {
  if (keys.length === 0) return [];
  // A transaction has each key once.
  const items = [
    ...new Map(keys.map((key) => [keyId(key), { key, get: true, condition: undefined, keepTtl: false }])).values(),
  ];
  const results = await sendItems(scope, items);
  const found = new Map(items.map(({ key }, at) => [keyId(key), results[at]]));
  return keys.map((key) => {
    const result = found.get(keyId(key));
    return entryOf(key, { version: result?.value && { ...result, value: result.value } });
  });
}
