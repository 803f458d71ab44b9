// Shows a whole value: as formatted JSON, as text, or in hexadecimal.

import { h } from "./dom.js";
import { shown, textOf } from "./format.js";

/** Characters of a value that a page shows until the user opens it. */
const FOLDED_MAX = 300;
/** Indentation grows with the square of the depth, so deeper JSON stays as it was written. */
const DEPTH_MAX = 32;
/** Larger JSON stays as it was written, because a browser needs seconds to lay out its lines. */
const FORMATTED_MAX = 256 << 10;
/** Strings, empty containers, punctuation and white space. What lies between them is a number or a literal. */
const TOKENS = /"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g;

/** The URLs of the downloads on the page. Each holds its value in memory. @type {string[]} */
const downloads = [];

/**
 * Indents a JSON object or array, and returns null for other text. Only white space changes: `JSON.stringify` would
 * round numbers, reorder names and drop repeated ones.
 * @param {string} text
 */
export function indented(text) {
  if (text.length > FORMATTED_MAX || !/^\s*[{[]/.test(text)) return null;
  try {
    JSON.parse(text.replace(/^\ufeff/, ""));
  } catch {
    return null;
  }
  let depth = 0;
  let isTooDeep = false;
  const newLine = (/** @type {number} */ change) => {
    depth += change;
    isTooDeep ||= depth > DEPTH_MAX;
    return isTooDeep ? "" : `\n${"  ".repeat(depth)}`;
  };
  const result = text.replace(TOKENS, (token) => {
    if (token === "{" || token === "[") return token + newLine(1);
    if (token === "}" || token === "]") return newLine(-1) + token;
    if (token === ",") return token + newLine(0);
    if (token === ":") return ": ";
    return token.startsWith('"') ? token : token.replace(/\s/g, "");
  });
  return isTooDeep ? null : result;
}

/** A value. A long one shows its beginning, and opens to its whole length. @param {Uint8Array} bytes */
export function whole(bytes) {
  const text = textOf(bytes);
  const json = indented(text);
  if (text.length <= FOLDED_MAX) return json ? h("code", { class: "json" }, json) : shown(bytes);
  const summary = h("summary", {}, "The whole value", shown(bytes, FOLDED_MAX));
  const all = h("pre", { role: "region", "aria-label": "Value", tabindex: 0 }, json ?? text);
  // The key keeps a value from opening because another one was open in this row.
  return h("details", { class: "value", "data-key": `${bytes.length} ${text.slice(0, FOLDED_MAX)}` }, summary, all);
}

/** A link that saves the exact bytes. Their type keeps the browser from showing them. @param {Uint8Array} bytes */
export function download(bytes) {
  const href = URL.createObjectURL(new Blob([bytes.slice()], { type: "application/octet-stream" }));
  downloads.push(href);
  return h("a", { href, download: "value" }, "Download");
}

export function forgetDownloads() {
  for (const url of downloads.splice(0)) URL.revokeObjectURL(url);
}
