// Converts between documents and JSON text, and changes no value on the way.

import { randomUUID } from "node:crypto";
import { isBoxedPrimitive } from "node:util/types";
import { described, isPlainObject } from "../arguments.js";

/** Before Node.js 22, `JSON` can't write or read the digits of a number. So they travel in a string with this prefix. */
const DIGITS = randomUUID();
const MARKED = new RegExp(`"${DIGITS}(-?\\d+)"`, "g");
const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;
const LONG_INTEGER = /^-?\d{16,}$/;

/** Like `JSON.stringify`, but writes a bigint, and refuses each value that would become `null` or `{}`, or be lost. */
export function toJson(document: unknown): string {
  const json: string | undefined = JSON.stringify(document, function (this: Record<string, unknown>, name, value) {
    const given = this[name];
    if (typeof given === "bigint" || typeof value === "bigint") return `${DIGITS}${value}`;
    // `toJSON` of an invalid date returns null, which in a patch would remove the field.
    const isKept = value === null ? given === null : value === undefined ? !Array.isArray(this) : isJson(value);
    if (isKept) return value;
    throw new TypeError(`JSON can't hold ${described(given)}${name ? `, the value of ${JSON.stringify(name)}` : ""}`);
  });
  if (json === undefined) throw new TypeError("JSON can't hold a document that is undefined");
  return json.replace(MARKED, "$1");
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
  const mark = (token: string) =>
    LONG_INTEGER.test(token) && `${Number(token)}` !== token ? `"${DIGITS}${token}"` : token;
  return JSON.parse(json.replace(STRING_OR_NUMBER, mark), (_, value) =>
    typeof value === "string" && value.startsWith(DIGITS) ? BigInt(value.slice(DIGITS.length)) : value,
  );
}
