// Numbers, times and bytes as text.

import { h } from "./dom.js";

/** Characters of a key that a page shows. */
const SHOWN_MAX = 2000;
/** Control characters that are no white space, and those that reorder the text after them. */
const UNREADABLE = /(?![\t\n\r])[\p{Cc}\u202a-\u202e\u2066-\u2069]/gu;

/** @param {string | number} value */
export const count = (value) => Number(value).toLocaleString("en");

/** A number with three significant digits, or with all digits before the point. @param {number} value */
export const rounded = (value) =>
  value.toLocaleString(
    "en",
    value < 100 ? { maximumSignificantDigits: value < 1 ? 2 : 3 } : { maximumFractionDigits: 0 },
  );

/** @param {number} value */
export const rate = (value) => `${rounded(value)}/s`;

/** @param {number} ms */
export const latency = (ms) => (ms >= 1000 ? `${rounded(ms / 1000)} s` : `${rounded(ms)} ms`);

/** @param {string | number} value */
export function size(value) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  const power = Math.min(units.length - 1, Math.floor(Math.log2(Math.max(1, Number(value))) / 10));
  return `${(Number(value) / 1024 ** power).toFixed(power ? 1 : 0)} ${units[power]}`;
}

/** @param {string | number} ms */
export function span(ms) {
  const seconds = Math.round(Number(ms) / 1000);
  if (seconds < 120) return `${seconds} s`;
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
  return seconds < 172800 ? `${Math.round(seconds / 3600)} h` : `${Math.round(seconds / 86400)} days`;
}

/** A Unix time in UTC. @param {string | number} ms */
export function moment(ms) {
  const date = new Date(Number(ms));
  return Number.isNaN(date.getTime()) ? `${ms} ms` : date.toISOString().replace("T", " ").replace("Z", "");
}

/** The time of day in UTC. @param {string | number} ms */
export const clock = (ms) => moment(ms).slice(11, 19);

/** A hybrid logical clock has Unix milliseconds above its 16 lowest bits. @param {string} written */
export const timestamp = (written) => moment(Number(BigInt(written) >> 16n));

/** @param {string[]} nodes */
export const names = (nodes) => nodes.map((node) => `n${node}`).join(", ");

/** @param {string} base64 */
export const fromBase64 = (base64) => Uint8Array.from(atob(base64), (character) => character.charCodeAt(0));

/** Bytes of the HTTP API, which are either text or base64. */
/** @type {(text: string | null | undefined, base64: string | null | undefined) => Uint8Array} */
export const bytesOf = (text, base64) => (base64 ? fromBase64(base64) : new TextEncoder().encode(text ?? ""));

/** @type {(bytes: Uint8Array, prefix?: string) => string} */
export const hex = (bytes, prefix = "") =>
  Array.from(bytes, (byte) => prefix + byte.toString(16).padStart(2, "0")).join("");

/** Characters that a JSON string may contain get JSON's escape, so that it stays valid. @param {string} character */
function escaped(character) {
  const code = character.charCodeAt(0).toString(16);
  return character <= " " ? `\\x${code.padStart(2, "0")}` : `\\u${code.padStart(4, "0")}`;
}

/** Null if the bytes are not UTF-8. @param {Uint8Array} bytes */
function decoded(bytes) {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    return null;
  }
}

/** Bytes as visible text if they are UTF-8, and in hexadecimal if not. @param {Uint8Array} bytes */
export function textOf(bytes) {
  const text = decoded(bytes);
  return text?.replace(text.trim() ? UNREADABLE : /\s/g, escaped) ?? `0x${hex(bytes)}`;
}

/** The attributes that tell hexadecimal digits from a text that looks like them. @param {Uint8Array} bytes */
export const binaryMark = (bytes) => ({ class: decoded(bytes) === null && "binary" });

/** The beginning of a key or value. @param {Uint8Array} bytes */
export function shown(bytes, characters = SHOWN_MAX) {
  if (bytes.length === 0) return h("span", { class: "quiet" }, "(empty)");
  const text = textOf(bytes);
  // A cut between the halves of a surrogate pair would show a character that is not there.
  const head = text.slice(0, characters).replace(/[\ud800-\udbff]$/, "");
  return h("code", binaryMark(bytes), head, head !== text && `… (${size(bytes.length)} in all)`);
}
