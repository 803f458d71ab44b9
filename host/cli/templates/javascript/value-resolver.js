// {name}: merges concurrent versions of a key. Here, values are lists of lines, and the result has all their lines.
//
// The result must depend only on the versions, so that all nodes agree. After an exception, all versions stay.

import { value } from "my-key-store:resolver/siblings@0.1.1";

const NEEDS_VALUES = 0xffffffff;

/** @type {mks.Resolve} */
export const resolve = {
  describe: () => ({ name: "{name}", version: "0.1.0" }),
  byMetadata: (batch) => Array.from(batch.ends, () => NEEDS_VALUES),
};

/** @type {mks.Settle} */
export const settle = {
  // Nodes keep all versions, and a reader gets the merged value. With "at-write", they store the merged value.
  when: () => "at-read",

  byValue(versions) {
    const decoder = new TextDecoder("utf-8", { fatal: true });
    let lines;
    try {
      lines = new Set(versions.flatMap((_, row) => decoder.decode(value(row)).split("\n")));
    } catch {
      return { tag: "keep-all" }; // A value is no text.
    }
    lines.delete("");
    return { tag: "merged", val: new TextEncoder().encode([...lines].sort().join("\n")) };
  },

  // A typical value, for the law check.
  sample: (seed) => new TextEncoder().encode(`line ${seed % 5n}`),
};
