// Wraps the exports of a plugin in JavaScript: seeds each call, and passes the messages of its errors to the node.

import { beginCall, forbidRandom, useParameters } from "./runtime.js";

/** @typedef {Record<string, (...given: any[]) => any>} Interface */

/** The interfaces whose functions plugin.js has just as their contracts name them. */
const FUNCTIONS = {
  resolve: ["describe", "byMetadata"],
  settle: ["when", "byValue", "sample"],
  crdt: ["describe", "update", "merge", "query", "validate", "sample"],
  meaning: ["of"],
  trimming: ["dropBefore"],
  removals: ["clear", "expire", "restate", "forget"],
  documents: ["replacement"],
  configured: ["check"],
};
/** The functions whose contract has an error result. What they throw is a refusal, and no trap. */
const MAY_REFUSE = new Set([
  ..."update merge query validate of dropBefore replacement check prepare".split(" "),
  ...FUNCTIONS.removals,
]);

/**
 * @param {Record<string, Interface | undefined>} plugin the module plugin.js
 * @param {object} world what the build has added to the world of the component
 * @param {boolean} world.exportsMeaning
 * @param {boolean} world.exportsTrimming
 * @param {boolean} world.exportsRemovals
 * @param {boolean} world.exportsDocuments
 * @param {boolean} world.exportsCheck
 * @param {typeof mks.parameter | null} world.getParameter
 */
export function wrap(plugin, world) {
  const { exportsMeaning, exportsTrimming, exportsRemovals, exportsDocuments, exportsCheck, getParameter } = world;
  if (plugin.crdt && plugin.meaning && !exportsMeaning) {
    throw new Error("the build did not find `meaning`. Define it in plugin.js with `export const meaning =`");
  }
  if (plugin.crdt && plugin.trimming?.dropBefore && !exportsTrimming) {
    throw new Error("the build did not find `trimming`. Define it in plugin.js with `export const trimming =`");
  }
  if (plugin.crdt && plugin.removals?.restate && !exportsRemovals) {
    throw new Error("the build did not find `removals`. Define it in plugin.js with `export const removals =`");
  }
  if (plugin.crdt && plugin.documents?.replacement && !exportsDocuments) {
    throw new Error("the build did not find `documents`. Define it in plugin.js with `export const documents =`");
  }
  if (plugin.configured?.check && !exportsCheck) {
    throw new Error("the build did not find both `export const configured =` and `mks.parameter` in plugin.js");
  }
  if (!plugin.resolve && !plugin.crdt && !plugin.inspect) forbidRandom();
  useParameters(getParameter);
  /** @type {Record<string, Interface>} */
  const wrapped = {};
  for (const [name, functions] of Object.entries(FUNCTIONS)) {
    const owner = plugin[name];
    if (owner) wrapped[name] = Object.fromEntries(functions.map((name) => [name, guarded(owner, name)]));
  }
  if (plugin.inspect) wrapped.inspect = inspector(plugin.inspect);
  return wrapped;
}

/**
 * Builds `rows` from `prepare`, so that a mistake about one row does not count as a refusal of the argument.
 * @param {Interface} owner
 * @returns {Interface}
 */
function inspector(owner) {
  const prepare = guarded(owner, "prepare");
  return {
    describe: guarded(owner, "describe"),
    rows(argument, /** @type {mks.Row[]} */ rows) {
      const decide = guarded({ decide: prepare(argument) }, "decide");
      try {
        return rows.map((row) => decide(row));
      } catch {
        // The bindings would turn the exception into a refusal. They trap on a result that is no list.
        return null;
      }
    },
  };
}

/** @type {(owner: Interface, name: string) => Interface[string]} */
function guarded(owner, name) {
  return (...given) => {
    if (name === "update") {
      const { dot, now } = given[0];
      beginCall([dot.node, dot.incarnation, dot.counter, now], Number(now >> 16n));
    } else {
      beginCall(name === "sample" ? given : [], 0);
    }
    try {
      if (name === "forget" && !owner[name]) return given[0];
      if (!owner[name]) throw new TypeError(`plugin.js lacks the function ${name}`);
      return checked(name, owner[name](...given));
    } catch (error) {
      if (MAY_REFUSE.has(name)) throw refusal(error).toWellFormed();
      // Keep the message in memory between markers, where the node searches for it.
      const text = error instanceof Error ? `${error}\n${error.stack}` : String(error);
      const marked = `\x01mks-panic\x02${text.slice(0, 2000).replace(/\p{Cc}/gu, " ")}\x03`;
      Object.assign(globalThis, { mksPanicText: new TextEncoder().encode(marked) });
      throw error;
    }
  };
}

/**
 * A plain Error is meant for the client. Other kinds, such as TypeError, also get their name and place.
 * @param {unknown} error
 */
function refusal(error) {
  if (!(error instanceof Error)) return String(error);
  return error.name === "Error" ? error.message : `${error}, ${error.stack?.trim().split("\n")[0]}`;
}

/**
 * Checks the bytes in a result. With another type, the bindings would trap without a message.
 * @param {string} name
 * @param {any} result
 */
function checked(name, result) {
  /** @type {(what: string, value: unknown) => void} */
  const expectBytes = (what, value) => {
    if (value instanceof Uint8Array || Array.isArray(value)) return;
    throw new TypeError(`the ${what} of ${name} must be a Uint8Array, not ${typeof value}`);
  };
  switch (name) {
    case "byMetadata":
      // Numbers of 2^31 or more would be clamped to 2^31 - 1, so return the negative number with the same bits.
      return Array.from(result, (row) => row | 0);
    case "byValue":
      if (typeof result?.tag !== "string") throw new TypeError("byValue must return an object with a tag");
      if (result.tag === "merged") expectBytes("val", result.val);
      break;
    case "prepare":
      if (typeof result !== "function") throw new TypeError("prepare must return a function that takes a row");
      break;
    case "decide":
      if (result?.tag === "reject") return { tag: "reject", val: String(result.val).toWellFormed() };
      if (result?.tag === "replace") expectBytes("val", result.val);
      else if (result?.tag !== "keep") throw new TypeError("a finding must have the tag keep, reject or replace");
      break;
    case "update":
      expectBytes("state", result?.state);
      expectBytes("reply", result.reply ?? []);
      break;
    case "sample":
      expectBytes("result", result ?? []);
      break;
    case "merge":
    case "query":
    case "of":
    case "dropBefore":
    case "clear":
    case "expire":
    case "restate":
    case "forget":
      expectBytes("result", result);
  }
  return result;
}
