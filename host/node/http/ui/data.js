// A search for keys, and the settings of the keyspaces.

import { admin } from "./api.js";
import { address, field, h, quiet, table, toned } from "./dom.js";
import { binaryMark, bytesOf, count, moment, shown, size, span, textOf } from "./format.js";

/** Characters of a key that its row shows. */
const KEY_MAX = 120;

/** @type {(keyspace: string, found: FoundKey, nowMs: number, opensSortKey: boolean) => import("./dom.js").Child[]} */
function row(keyspace, found, nowMs, opensSortKey) {
  const { key = "", key_base64, sort, sort_base64, values, expires_ms, truncated } = found;
  /** @type {Record<string, string> | null} */
  const start = sort_base64 ? { prefix_base64: sort_base64 } : sort ? { prefix: sort } : null;
  const href = address("key", { keyspace, ...(key_base64 ? { key_base64 } : { key }), ...(opensSortKey && start) });
  const link = h("a", { href }, shown(bytesOf(key, key_base64), KEY_MAX));
  const preview = bytesOf(found.preview, found.preview_base64);
  const lacking = h("span", { class: "quiet" }, truncated === undefined ? "(no preview)" : "(empty)");
  return [
    h("span", { class: "name" }, link, start && h("small", {}, "/ ", shown(bytesOf(sort, sort_base64), KEY_MAX))),
    h(
      "span",
      { class: "preview" },
      values > 1 && toned("note", `${values} siblings`),
      preview.length > 0 ? h("code", binaryMark(preview), textOf(preview), truncated && "…") : lacking,
    ),
    size(found.value_bytes),
    expires_ms
      ? h("span", { title: `${moment(expires_ms)} UTC` }, `in ${span(Math.max(0, expires_ms - nowMs))}`)
      : "never",
  ];
}

/** @type {(keyspace: string, query: URLSearchParams, isLost: boolean) => Promise<import("./dom.js").Child[]>} */
async function results(keyspace, query, isLost) {
  const options = [...query].filter(([name]) => ["prefix", "siblings", "next"].includes(name));
  const search = { keyspace, ...Object.fromEntries(options) };
  const answer = await admin("keys", `?${new URLSearchParams(search)}`);
  const { keys, next, now_ms, partitions, partitions_done, partitions_missing } = answer;
  const siblings = query.get("siblings") === "true";
  keys.sort((one, other) => (one.key ?? "").localeCompare(other.key ?? "", "en", { numeric: true }));
  const rows = keys.map((found) => row(keyspace, found, now_ms, siblings));
  const number = `${count(keys.length)}${query.has("next") ? " more" : ""} ${keys.length === 1 ? "key" : "keys"}`;
  const end = isLost ? "That is all that is left." : "That is the end.";
  const gap = `Keys may be missing: no owner delivered ${partitions_missing} of ${partitions} partitions.`;
  return [
    h(
      "p",
      { id: "found" },
      `Found ${number}${siblings ? " with siblings" : ""}. `,
      next ? `${partitions_done} of ${partitions} partitions are searched. ` : end,
      next && h("a", { href: address("data", { ...search, next }) }, "Search more"),
    ),
    isLost && h("p", {}, toned("critical", "Keys may be missing or old: this keyspace has lost data.")),
    partitions_missing > 0 && h("p", {}, toned("warning", gap)),
    rows.length > 0 && table("Keys", ["key", "value", "#size", "expires"], rows),
    quiet(
      "Each key is read from one owner, which may lack the latest writes. ",
      !siblings && "A key with several sort keys shows the first.",
    ),
  ];
}

/**
 * @param {URLSearchParams} query
 * @param {AdminApi["identity"]} identity
 */
export async function data(query, { readable, lost }) {
  const all = (await admin("keyspaces")).keyspaces.map(({ keyspace }) => keyspace);
  const chosen = query.get("keyspace");
  const header = ["keyspace", "kind", "N / R / W", "durability", "values expire", "resolver or data type"];
  const rows = all.map(({ name, n, r, w, durability, ttl_ms, resolver, data_type, causal, linearizable }) => [
    readable.includes(name) ? h("a", { href: address("data", { keyspace: name }) }, name) : name,
    linearizable ? "linearizable" : data_type ? "data type" : causal ? "causal" : "plain",
    `${n} / ${r} / ${w}`,
    durability.replace("DURABILITY_", "").toLowerCase(),
    Number(ttl_ms) ? span(ttl_ms) : "never",
    resolver ?? data_type,
  ]);
  /** @type {(page: string, action: string, ...inputs: HTMLElement[]) => HTMLElement} */
  const form = (page, action, ...inputs) => {
    const options = readable.map((name) => h("option", { selected: name === chosen }, name));
    const select = h("label", {}, "Keyspace", h("select", { name: "keyspace" }, ...options));
    return h("form", { "data-page": page }, select, ...inputs, h("button", {}, action));
  };
  const prefix = field("Keys that begin with", { name: "prefix", value: query.get("prefix") ?? "" });
  const box = { type: "checkbox", name: "siblings", value: "true", checked: query.get("siblings") === "true" };
  const forms = [
    form("data", "Search", prefix, h("label", { class: "choice" }, h("input", box), "Only with siblings")),
    form("key", "Open", field("Key", { name: "key", required: true })),
  ];
  const isUnknown = !all.some(({ name }) => name === chosen);
  const unknown = h("p", {}, toned("warning", `There is no keyspace "${chosen}", or your user may not see it.`));
  const found = chosen === null ? [] : isUnknown ? [unknown] : await results(chosen, query, lost.includes(chosen));
  return [
    h("h1", {}, "Data"),
    readable.length > 0 ? h("div", { class: "forms" }, ...forms) : quiet("Your user may read no keyspace."),
    ...found,
    h("h2", {}, "Keyspaces"),
    table("Keyspaces", header, rows),
  ];
}
