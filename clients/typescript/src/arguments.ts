// Checks what callers pass, because plain JavaScript has no compiler that would.

import { isDate, isUint8Array } from "node:util/types";
import { EMPTY, quoted } from "./entries.js";
import type * as kv from "./generated/mks/v1/kv.js";

/** Bytes, or text that is stored as UTF-8. */
export type Data = string | Uint8Array;
/** A partition key, or a partition key and a sort key. */
export type Key = Data | readonly [partitionKey: Data, sortKey: Data];

/** Throws if `value` is not fit to be the argument `name`. */
export type Check = (value: unknown, name: string) => void;
/** A check for each option. The compiler keeps such a table complete. */
export type Checks<Options> = { readonly [Name in keyof Required<Options>]: Check };

/** Describes a wrong argument. Texts are left out, as they may be secret. */
export function described(value: unknown): string {
  if (typeof value === "string") return value ? "this string" : "an empty string";
  if (typeof value === "bigint") return `${value}n`;
  if (typeof value === "function") return "a function";
  return value && typeof value === "object" ? `this ${value.constructor?.name || "object"}` : String(value);
}

export function must(expected: string, holds: (value: unknown) => boolean): Check {
  return (value, name) => {
    if (!holds(value)) throw new TypeError(`${name} must be ${expected}, not ${described(value)}`);
  };
}

export function numberThatIs(expected: string, holds: (value: number) => boolean): Check {
  return (value, name) => {
    if (typeof value === "number" && holds(value)) return;
    const Kind = typeof value === "number" ? RangeError : TypeError;
    throw new Kind(`${name} must be ${expected}, not ${described(value)}`);
  };
}

export function isPlainObject(value: unknown): boolean {
  return Object.prototype.toString.call(value) === "[object Object]";
}

/** Half a surrogate pair has no UTF-8, so different keys would be stored as one. */
function isText(value: unknown): boolean {
  return typeof value === "string" && value.isWellFormed();
}

function isData(value: unknown): boolean {
  return isText(value) || isUint8Array(value);
}

export const check = {
  boolean: must("true or false", (value) => typeof value === "boolean"),
  bytes: must("a Uint8Array", isUint8Array),
  count: numberThatIs("a whole number from 0 to 4294967295", (value) => value >>> 0 === value),
  data: must("a well-formed string or a Uint8Array", isData),
  date: must("a valid Date", (value) => isDate(value) && !Number.isNaN(value.getTime())),
  duration: numberThatIs(
    "a number of milliseconds above zero",
    (value) => value > 0 && (value <= Number.MAX_SAFE_INTEGER || value === Infinity),
  ),
  function: must("a function", (value) => typeof value === "function"),
  integer: must("a bigint or a safe integer", (value) => typeof value === "bigint" || Number.isSafeInteger(value)),
  key: must("a well-formed string, a Uint8Array, or [partitionKey, sortKey]", (value) =>
    Array.isArray(value) ? value.length === 2 && value.every(isData) : isData(value),
  ),
  // Each character of a single key would count as a key.
  list: must(
    "an array or another iterable",
    (value) => typeof value === "object" && value !== null && Symbol.iterator in value && !isUint8Array(value),
  ),
  // An empty name usually comes from a variable that was not set. Nodes would read it as `default`.
  name: must("a string that is not empty", (value) => isText(value) && value !== ""),
  object: must("an object", isPlainObject),
  pair: must("[key, value]", (value) => Array.isArray(value) && value.length === 2),
  text: must("a well-formed string", isText),
};

/** Refuses unknown options and wrong values. An option that is undefined counts as left out. */
export function checkOptions<Options extends object>(options: Options, checks: Checks<Options>): void {
  check.object(options, "the options");
  for (const name in options) {
    if (!Object.hasOwn(checks, name)) {
      throw new TypeError(`there is no option ${quoted(name)} here; the options are ${Object.keys(checks).join(", ")}`);
    }
    if (options[name] !== undefined) checks[name](options[name], name);
  }
}

/** Copies bytes, so that the caller may reuse them while a request is still retried. */
export function toBytes(data: Data, name: string): Buffer {
  check.data(data, name);
  return Buffer.from(data);
}

export function optionalBytes(data: Data | undefined): Buffer | undefined {
  return data === undefined ? undefined : Buffer.from(data);
}

export function hasSortKey(key: Key): key is readonly [Data, Data] {
  return Array.isArray(key);
}

export function toKey(keyspace: string, key: Key): kv.Key {
  check.key(key, "a key");
  return hasSortKey(key)
    ? { keyspace, partitionKey: Buffer.from(key[0]), sortKey: Buffer.from(key[1]) }
    : { keyspace, partitionKey: Buffer.from(key), sortKey: EMPTY };
}

/** A text that identifies a key in a `Map`. */
export function keyId({ keyspace, partitionKey, sortKey }: kv.Key): string {
  return `${keyspace} ${partitionKey.toString("base64")} ${sortKey.toString("base64")}`;
}

export function toList<T>(items: Iterable<T>, name: string): T[] {
  check.list(items, name);
  return [...items];
}
