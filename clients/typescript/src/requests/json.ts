// Converts between documents and JSON text, and changes no value on the way.

import { isBoxedPrimitive } from "node:util/types";
import { described, isPlainObject, must } from "../arguments.js";

/** The parts of `JSON` that write and read the digits of a number. TypeScript's own types lack them. */
const { rawJSON, parse } = JSON as unknown as {
  rawJSON(digits: string): unknown;
  parse(json: string, revive: (name: string, value: unknown, context: { source?: string }) => unknown): unknown;
};

const LONG_INTEGER = /^-?\d{16,}$/;
const NUMBER = /^-?(0|[1-9]\d*)(\.\d+)?(e[+-]?\d+)?$/i;

const checkDigits = must('the text of a number, like "19.90"', (text) => typeof text === "string" && NUMBER.test(text));

/**
 * A number that keeps its digits in JSON, such as 19.90. In arithmetic it is the nearest `number`, and its text has
 * the digits.
 */
export class Decimal extends Number {
  readonly #digits: string;

  constructor(digits: string) {
    checkDigits(digits, "a decimal");
    super(digits);
    this.#digits = digits;
  }

  override toString(radix = 10): string {
    return radix === 10 ? this.#digits : super.toString(radix);
  }

  toJSON(): unknown {
    return rawJSON(this.#digits);
  }
}

/**
 * Like `JSON.stringify`, but writes a bigint, and refuses each value that would become `null` or `{}`, or be lost.
 * `adapt` gets each value first, after its `toJSON`.
 */
export function toJson(document: unknown, adapt?: (value: unknown, name: string) => unknown): string {
  const json: string | undefined = JSON.stringify(document, function (this: Record<string, unknown>, name, converted) {
    const given = this[name];
    const value = adapt ? adapt(converted, name) : converted;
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
  return /\d{16}/.test(json) ? parseNumbers(json, Number) : JSON.parse(json);
}

/** Like `fromJson`, but returns a `Decimal` for each other number whose digits would change. */
export function fromExactJson(json: string): unknown {
  return parseNumbers(json, (digits) => new Decimal(digits));
}

function parseNumbers(json: string, decimalOf: (digits: string) => unknown): unknown {
  return parse(json, (_, value, { source = "" }) => {
    if (typeof value !== "number" || `${value}` === source) return value;
    return LONG_INTEGER.test(source) ? BigInt(source) : decimalOf(source);
  });
}
