// One partition key: its replicas, and the values under its sort keys.

import { admin, request } from "./api.js";
import { address, field, h, quiet, table } from "./dom.js";
import { bytesOf, hex, moment, shown, timestamp, whole } from "./format.js";
import { state } from "./nodes.js";

const PAGE_ITEMS = "25";

/** @param {Item} item */
function rows(item) {
  const versions = item.siblings ?? [item];
  return versions.map((version, at) => [
    item.sort || item.sort_base64 ? shown(bytesOf(item.sort, item.sort_base64)) : "-",
    whole(bytesOf(version.value, version.value_base64)),
    version.revision ?? (versions.length > 1 ? `${at + 1} of ${versions.length}` : "-"),
    timestamp(version.written),
    version.expires_ms ? moment(version.expires_ms) : "never",
  ]);
}

/**
 * @param {string} keyspace
 * @param {Uint8Array} key
 * @param {URLSearchParams} query
 * @returns {Promise<import("./dom.js").Child[]>}
 */
async function values(keyspace, key, query) {
  if (["", "2e", "2e2e"].includes(hex(key))) {
    return [quiet("A browser can't put this key into a URL. Use ", h("code", {}, "mks range"), ".")];
  }
  const [prefix, from] = [query.get("prefix") ?? "", query.get("next")];
  const options = new URLSearchParams({ prefix, limit: PAGE_ITEMS, ...(from && { next: from }) });
  const response = await request(`keyspaces/${encodeURIComponent(keyspace)}/range/${hex(key, "%")}?${options}`);
  /** @type {{items: Item[], next: string | null}} */
  const { items, next } = await response.json();
  // Only linearizable keyspaces have revisions, and they have no siblings. So the two share a column.
  const which = items.some((item) => item.revision) ? "revision" : "sibling";
  const header = ["sort key", "value", which, "written (UTC)", "expires (UTC)"];
  return [
    items.length > 0 ? table("Values", header, items.flatMap(rows)) : quiet("There is no such value."),
    next && h("p", {}, h("a", { href: address("key", { ...Object.fromEntries(query), next }) }, "More sort keys")),
  ];
}

/** @param {URLSearchParams} query */
export async function key(query) {
  const [keyspace, bytes] = [query.get("keyspace") ?? "default", bytesOf(query.get("key"), query.get("key_base64"))];
  const [place, { members }, found] = await Promise.all([
    admin("ring", `?keyspace=${encodeURIComponent(keyspace)}&key=${hex(bytes, "%")}`),
    admin("members"),
    values(keyspace, bytes, query),
  ]);
  const owners = members.filter(({ node }) => place.ranges[0]?.owners.includes(node));
  const replicas = owners.map((member) => [
    `n${member.node}`,
    state(member),
    member.zone || "-",
    member.client_address,
  ]);
  const kept = [...query].filter(([name]) => name !== "prefix" && name !== "next");
  const partition = String(place.partition);
  return [
    h("h1", {}, shown(bytes)),
    quiet(
      "In the keyspace ",
      h("a", { href: address("data", { keyspace }) }, keyspace),
      ", and in ",
      h("a", { href: address("ring", { partition }) }, `partition ${partition}`),
      ".",
    ),
    h(
      "form",
      { "data-page": "key" },
      ...kept.map(([name, value]) => h("input", { type: "hidden", name, value })),
      field("Sort keys that begin with", { name: "prefix", value: query.get("prefix") ?? "" }),
      h("button", {}, "Show"),
    ),
    ...found,
    h("h2", {}, "Replicas"),
    table("Replicas", ["node", "state", "zone", "clients"], replicas),
  ];
}
