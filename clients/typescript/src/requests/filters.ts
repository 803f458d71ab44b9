// The filter of a range, a scan or a watch.

import { isDate, isSet } from "node:util/types";
import { type Checks, check, type Data, described, isPlainObject, toList } from "../arguments.js";
import { quoted } from "../entries.js";
import type * as kv from "../generated/mks/v1/kv.js";

/** A `Date` stands for its ISO text, as in `JSON.stringify`. */
type Ordered = string | number | bigint | Date;

/** Tests of one field, all of which must hold. An absent field matches only `ne`, `not_in` and `exists: false`. */
export interface Operators {
  eq?: unknown;
  ne?: unknown;
  lt?: Ordered;
  lte?: Ordered;
  gt?: Ordered;
  gte?: Ordered;
  in?: readonly unknown[] | ReadonlySet<unknown>;
  not_in?: readonly unknown[] | ReadonlySet<unknown>;
  exists?: boolean;
}

/** A condition for each JSON pointer: a value to equal, or operators. */
export type Where = { readonly [pointer: string]: Ordered | boolean | null | Operators };

export interface FilterOptions {
  /** Selects the JSON values for which all conditions hold, as in `{ "/state": "open", "/total": { gt: 9 } }`. */
  where?: Where | undefined;
  /** Shortens each JSON value to these JSON pointers. */
  fields?: string | readonly string[] | undefined;
  /** An installed inspector that selects the values, instead of `where` and `fields`. */
  filter?: string | undefined;
  /** The input of `filter`. */
  argument?: Data | undefined;
}

export const FILTER: Checks<FilterOptions> = {
  where: check.object,
  fields: (value, name) => (typeof value === "string" ? check.text : check.list)(value, name),
  filter: check.name,
  argument: check.data,
};

export function toFilter({ where, fields, filter, argument }: FilterOptions): kv.Filter | undefined {
  if (filter !== undefined) {
    if (where !== undefined || fields !== undefined) {
      throw new TypeError("a request has one filter; pass either where and fields, or filter and argument");
    }
    return { plugin: filter, argument: Buffer.from(argument ?? "") };
  }
  if (argument !== undefined) throw new TypeError("argument is the input of a plugin; name the plugin with filter");
  const selection: Record<string, unknown> = {};
  if (where && Object.keys(where).length > 0) selection.where = checkedConditions(where);
  if (fields !== undefined) selection.fields = toPointers(fields);
  if (Object.keys(selection).length === 0) return undefined;
  return { plugin: "", argument: Buffer.from(exactJson(selection, "where")) };
}

function checkedConditions(where: Where): Where {
  for (const [pointer, condition] of Object.entries(where)) {
    checkPointer(pointer);
    if (Array.isArray(condition) || isSet(condition)) {
      throw new TypeError(`the condition for ${quoted(pointer)} is a list; pass { in: [...] } or { eq: [...] }`);
    }
  }
  return where;
}

function toPointers(fields: string | readonly string[]): string[] {
  // The command line takes "/a,/b". Here that would be one pointer, which selects nothing.
  if (typeof fields === "string" && fields.includes(",")) {
    throw new TypeError(`fields is one string with a comma; pass an array: ${JSON.stringify(fields.split(","))}`);
  }
  const pointers = typeof fields === "string" ? [fields] : toList(fields, "fields");
  if (pointers.length === 0) throw new TypeError("fields is empty; leave it out, or pass values: false");
  pointers.forEach(checkPointer);
  return pointers;
}

function checkPointer(pointer: string): void {
  check.text(pointer, "a JSON pointer");
  if (pointer === "" || pointer.startsWith("/")) return;
  throw new TypeError(`a JSON pointer has a slash before each name, as in "/address/city", unlike ${quoted(pointer)}`);
}

/**
 * Unlike `JSON.stringify`, this writes a bigint with all its digits. It refuses what that would drop or turn into
 * `null`, because the filter would then select other keys.
 */
function exactJson(value: unknown, name: string): string {
  if (Array.isArray(value) || isSet(value)) return `[${[...value].map((one) => exactJson(one, name)).join()}]`;
  if (isPlainObject(value)) {
    const members = Object.entries(value as object);
    return `{${members.map(([key, one]) => `${JSON.stringify(key)}:${exactJson(one, key)}`).join()}}`;
  }
  if (typeof value === "bigint") return `${value}`;
  if (Number.isInteger(value) && !Number.isSafeInteger(value)) {
    throw new RangeError(`${quoted(name)} in where has the number ${value}, which may be rounded; pass a bigint`);
  }
  const isScalar = value === null || ["string", "boolean"].includes(typeof value) || Number.isFinite(value);
  if (isScalar || (isDate(value) && !Number.isNaN(value.getTime()))) return JSON.stringify(value);
  throw new TypeError(`${quoted(name)} in where must have a JSON value, not ${described(value)}`);
}
