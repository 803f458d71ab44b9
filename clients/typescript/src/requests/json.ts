// Converts between documents and JSON text, and changes no value on the way.

import { isBoxedPrimitive } from "node:util/types";
import { described, isPlainObject } from "../arguments.js";

/** The parts of `JSON` that write and read the digits of a number. TypeScript's own types lack them. */
const { rawJSON, parse } = JSON as unknown as {
  rawJSON(digits: string): unknown;
  parse(json: string, revive: (name: string, value: unknown, context: { source?: string }) => unknown): unknown;
};

const LONG_INTEGER = /^-?\d{16,}$/;

/** Like `JSON.stringify`, but writes a bigint, and refuses each value that would become `null` or `{}`, or be lost. */
export function toJson(document: unknown): string {
  const json: string | undefined = JSON.stringify(document, function (this: Record<string, unknown>, name, value) {
    const given = this[name];
    if (typeof given === "bigint" || typeof value === "bigint") return rawJSON(`${value}`);
    // `toJSON` of an invalid date returns null, which in a patch would remove the field.
    const isKept = value === null ? given === null : value === undefined ? !Array.isArray(this) : isJson(value);
    if (isKept) return value;
    throw new TypeError(`JSON can't hold ${described(given)}${name ? `, the value of ${JSON.stringify(name)}` : ""}`);
  });
  if (json === undefined) throw new TypeError("JSON can't hold a document that is undefined");
  return json;
}

function isJson(value: unknown): boolean {
  if (isBoxedPrimitive(value)) return isJson((value as object).valueOf());
  if (typeof value === "string" || typeof value === "boolean" || Number.isFinite(value)) return true;
  if (!isPlainObject(value)) return Array.isArray(value);
  // An instance of a class may keep all its data in private fields.
  const prototype = Object.getPrototypeOf(value);
  return prototype === null || Object.getPrototypeOf(prototype) === null || Object.keys(value as object).length > 0;
}

/** Like `JSON.parse`, but returns a bigint for each integer whose digits a number would change. */
export function fromJson(json: string): unknown {
  if (!/\d{16}/.test(json)) return JSON.parse(json);
  return parse(json, (_, value, { source }) =>
    source !== undefined && LONG_INTEGER.test(source) && `${value}` !== source ? BigInt(source) : value,
  );
}
