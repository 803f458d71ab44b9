// The keyspaces, and a search for keys by prefix.

import { admin, lines } from "./api.js";
import { address, field, h, quiet, table } from "./dom.js";
import { bytesOf, count, shown, span } from "./format.js";

/** A search stops at the next continuation token after this number of matches, or after this time. */
const MATCHES = 100;
const SEARCH_MS = 3000;

/**
 * Partition keys are hashed, so a search by prefix scans the keyspace.
 * @param {string} keyspace
 * @param {string} prefix
 * @param {string} from the token of an earlier search
 */
async function search(keyspace, prefix, from) {
  const query = new URLSearchParams({ show: "partition-keys", ...(from && { next: from }) });
  const [wanted, end] = [bytesOf(prefix, null), Date.now() + SEARCH_MS];
  /** @type {Item[]} */
  const matches = [];
  let read = 0;
  for await (const line of lines(`keyspaces/${encodeURIComponent(keyspace)}/scan?${query}`)) {
    if ("next" in line) {
      if (!line.next || matches.length >= MATCHES || Date.now() > end) return { matches, read, next: line.next };
    } else {
      const key = bytesOf(line.key, line.key_base64);
      read += 1;
      if (wanted.every((byte, at) => key[at] === byte)) matches.push(line);
    }
  }
  throw new Error("the scan ended early");
}

/** @type {(keyspace: string, prefix: string, from: string) => Promise<import("./dom.js").Child[]>} */
async function results(keyspace, prefix, from) {
  const { matches, read, next } = await search(keyspace, prefix, from);
  matches.sort((one, other) => (one.key ?? "").localeCompare(other.key ?? ""));
  const link = (/** @type {Item} */ { key = "", key_base64 }) => {
    const href = address("key", key_base64 ? { keyspace, key_base64 } : { keyspace, key });
    return [h("a", { href }, shown(bytesOf(key, key_base64)))];
  };
  const more = next ? h("a", { href: address("data", { keyspace, prefix, next }) }, "Search more") : "That is the end.";
  return [
    quiet(`${count(matches.length)} of ${count(read)} keys match. `, more),
    matches.length > 0 && table("Keys", ["key"], matches.map(link)),
  ];
}

/**
 * @param {URLSearchParams} query
 * @param {AdminApi["identity"]} identity
 */
export async function data(query, { readable }) {
  const all = (await admin("keyspaces")).keyspaces.map(({ keyspace }) => keyspace);
  const [chosen, prefix] = [query.get("keyspace"), query.get("prefix") ?? ""];
  const header = ["keyspace", "kind", "N / R / W", "durability", "values expire", "resolver or data type"];
  const rows = all.map(({ name, n, r, w, durability, ttl_ms, resolver, data_type, causal, linearizable }) => [
    readable.includes(name) ? h("a", { href: address("data", { keyspace: name }) }, name) : name,
    linearizable ? "linearizable" : causal ? "causal" : "plain",
    `${n} / ${r} / ${w}`,
    durability.replace("DURABILITY_", "").toLowerCase(),
    Number(ttl_ms) ? span(ttl_ms) : "never",
    resolver ?? data_type,
  ]);
  /** @type {(page: string, input: HTMLElement, action: string) => HTMLElement} */
  const form = (page, input, action) => {
    const options = readable.map((name) => h("option", { selected: name === chosen }, name));
    const select = h("label", {}, "Keyspace", h("select", { name: "keyspace" }, ...options));
    return h("form", { "data-page": page }, select, input, h("button", {}, action));
  };
  return [
    h("h1", {}, "Data"),
    table("Keyspaces", header, rows),
    h("h2", {}, "Keys"),
    readable.length === 0 && quiet("Your user may read no keyspace."),
    readable.length > 0 && form("key", field("Key", { name: "key", required: true }), "Open"),
    readable.length > 0 && form("data", field("Keys that begin with", { name: "prefix", value: prefix }), "Search"),
    ...(chosen === null ? [] : await results(chosen, prefix, query.get("next") ?? "")),
  ];
}
