// The filter of a range, a scan or a watch.

import { isSet } from "node:util/types";
import { type Checks, check, type Data, toList } from "../arguments.js";
import { quoted } from "../entries.js";
import type * as kv from "../generated/mks/v1/kv.js";
import { toJson } from "./json.js";

/** An object such as a `Date` or a `Decimal` stands for what its `toJSON` returns, as in a document. */
type Ordered = string | number | bigint | { toJSON(): unknown };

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
  const conditions = Object.entries(where ?? {}).map(toCondition);
  if (conditions.length > 0) selection.where = Object.fromEntries(conditions);
  if (fields !== undefined) selection.fields = toPointers(fields);
  if (Object.keys(selection).length === 0) return undefined;
  return { plugin: "", argument: Buffer.from(toJson(selection, toOperand)) };
}

function toCondition([pointer, condition]: [string, unknown]): [string, unknown] {
  checkPointer(pointer);
  if (Array.isArray(condition) || isSet(condition)) {
    throw new TypeError(`the condition for ${quoted(pointer)} is a list; pass { in: [...] } or { eq: [...] }`);
  }
  // A node would take the fields of such a value for operators.
  const isCompound = typeof Object(condition).toJSON === "function" && /^[[{]/.test(toJson(condition));
  return [pointer, isCompound ? { eq: condition } : condition];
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

/** A filter takes a set for a list. It refuses what would select other keys than the caller means. */
function toOperand(value: unknown, name: string): unknown {
  if (value === undefined) throw new TypeError(`${quoted(name)} in where must have a JSON value, not undefined`);
  if (Number.isInteger(value) && !Number.isSafeInteger(value)) {
    throw new RangeError(`${quoted(name)} in where has the number ${value}, which may be rounded; pass a bigint`);
  }
  return isSet(value) ? [...value] : value;
}
