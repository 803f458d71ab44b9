// Merges JSON objects field by field. For each field, the latest version wins.

import { value } from "my-key-store:resolver/siblings@0.1.1";

const NEEDS_VALUES = 0xffffffff;

/** @type {mks.Resolve} */
export const resolve = {
  describe: () => ({ name: "json-merge-js", version: "0.1.0" }),
  byMetadata: (batch) => Array.from(batch.ends, () => NEEDS_VALUES),
};

/** @type {mks.Settle} */
export const settle = {
  when: () => "at-read",

  byValue(versions) {
    const rows = [...versions.keys()].filter((row) => !versions[row].tombstone);
    rows.sort((a, b) => Number(versions[a].written - versions[b].written));
    const objects = rows.map((row) => parseObject(value(row)));
    if (objects.length === 0 || objects.includes(null)) return { tag: "keep-all" };
    const merged = Object.fromEntries(objects.flatMap(Object.entries));
    return { tag: "merged", val: new TextEncoder().encode(JSON.stringify(merged)) };
  },

  sample: () => null,
};

/** @param {Uint8Array} bytes */
function parseObject(bytes) {
  try {
    const parsed = JSON.parse(new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes));
    return typeof parsed === "object" && !Array.isArray(parsed) ? parsed : null;
  } catch {
    return null;
  }
}
