// One partition key: the versions under its sort keys, and which owners store each.

import { admin } from "./api.js";
import { address, field, h, quiet, table, toned } from "./dom.js";
import { bytesOf, clock, hex, moment, shown, size, timestamp } from "./format.js";
import { state } from "./nodes.js";
import { download, forgetDownloads, whole } from "./value.js";

/** @typedef {import("./dom.js").Child} Child */

const WITHOUT_VALUE = { live: "a state", replaced: "a state", deleted: "deleted", expired: "expired" };

/** @param {WithValue} holder */
const bytesIn = ({ value, value_base64 }) =>
  value === undefined && !value_base64 ? null : bytesOf(value, value_base64);

/** @type {(version: StoredVersion, owner: Owner) => HTMLElement} */
function presence(version, { node, failure }) {
  if (failure) return h("span", { class: "quiet" }, `n${node} unknown`);
  const has = version.owners.includes(node);
  if (version.state !== "replaced") return has ? toned("ok", `n${node}`) : toned("warning", `not on n${node}`);
  return has ? toned("warning", `still on n${node}`) : h("span", { class: "quiet" }, `not on n${node}`);
}

/** The cells of each version of a sort key. @type {(item: StoredItem, owners: Owner[], causal: boolean) => Child[][]} */
function rows(item, owners, causal) {
  const live = item.versions.filter((version) => version.state === "live");
  // Outside causal keyspaces, values on different owners are no siblings: the resolver will keep one.
  const isBeside = (/** @type {StoredVersion} */ one) =>
    live.some((other) => other !== one && (causal || other.owners.some((node) => one.owners.includes(node))));
  const siblings = live.filter(isBeside);
  const stored = item.versions.map((version) => {
    const bytes = bytesIn(version);
    const place =
      bytes && siblings.includes(version) && `sibling ${siblings.indexOf(version) + 1} of ${siblings.length}`;
    const notes = [
      version.revision && `revision ${version.revision}`,
      place,
      version.state === "replaced" && "replaced",
    ];
    const label = notes.filter(Boolean).join(", ");
    const value = bytes ? whole(bytes) : h("span", { class: "quiet" }, `(${WITHOUT_VALUE[version.state]})`);
    return [
      h("div", {}, value, label && h("small", {}, label)),
      h("span", { class: "owners" }, ...owners.map((owner) => presence(version, owner))),
      h("span", {}, size(version.value_bytes), bytes && h("small", {}, download(bytes))),
      timestamp(version.written),
      version.expires_ms ? moment(version.expires_ms) : "never",
    ];
  });
  const bytes = bytesIn(item);
  const computed = bytes ? whole(bytes) : item.failure && h("span", { class: "wrap" }, toned("critical", item.failure));
  const result = h("div", {}, computed, h("small", {}, "as read from one owner"));
  return computed ? [[result, "", "", "", ""], ...stored] : stored;
}

/** @param {AdminApi["versions"]} answer */
function agreement({ owners, items }) {
  const answered = owners.filter(({ failure }) => !failure).length;
  if (answered === 0) return toned("critical", "No owner answers, so the versions are unknown.");
  const part = answered < owners.length ? `Only ${answered} of ${owners.length} owners answered. ` : "";
  if (items.length === 0) return toned(part ? "warning" : "note", `${part}No such value was found.`);
  if (items.some(({ versions }) => versions.some((version) => version.owners.length < answered))) {
    return toned("warning", `${part}The owners differ: a write is on its way, or waits for a repair.`);
  }
  return part ? toned("warning", part.trim()) : toned("ok", "All owners agree.");
}

/** @param {AdminApi["versions"]} answer */
function versions({ items, owners, causal }) {
  const hasSortKeys = items.some((item) => item.sort || item.sort_base64);
  const all = items.flatMap((item) =>
    rows(item, owners, causal).map((cells, at) =>
      hasSortKeys ? [at === 0 && shown(bytesOf(item.sort, item.sort_base64)), ...cells] : cells,
    ),
  );
  const header = ["value", "owners", "#size", "written (UTC)", "expires (UTC)"];
  return all.length > 0 && table("Versions", hasSortKeys ? ["sort key", ...header] : header, all);
}

/** @param {URLSearchParams} query */
export async function key(query) {
  const keyspace = query.get("keyspace") ?? "default";
  const bytes = bytesOf(query.get("key"), query.get("key_base64"));
  const prefix = bytesOf(query.get("prefix"), query.get("prefix_base64"));
  const from = query.get("next");
  const options = new URLSearchParams({ keyspace, ...(from && { next: from }) });
  const [answer, { members }] = await Promise.all([
    admin("versions", `?${options}&key=${hex(bytes, "%")}&prefix=${hex(prefix, "%")}`),
    admin("members"),
  ]);
  forgetDownloads();
  answer.owners.sort((one, other) => Number(one.node) - Number(other.node));
  const owners = answer.owners.map(({ node, failure }) => {
    const member = members.find((member) => member.node === node);
    const result = failure ? h("span", { class: "wrap" }, toned("warning", failure)) : "answered";
    return [`n${node}`, member && state(member), result, member?.zone || "-", member?.client_address];
  });
  const kept = [...query].filter(([name]) => !name.startsWith("prefix") && name !== "next");
  const partition = String(answer.partition);
  const { next } = answer;
  return [
    h("h1", {}, shown(bytes)),
    quiet(
      "In the keyspace ",
      h("a", { href: address("data", { keyspace }) }, keyspace),
      ", and in ",
      h("a", { href: address("ring", { partition }) }, `partition ${partition}`),
      `. This page shows the state at ${clock(Date.now())} UTC, and repairs nothing.`,
    ),
    h(
      "form",
      { "data-page": "key" },
      ...kept.map(([name, value]) => h("input", { type: "hidden", name, value })),
      field("Sort keys that begin with", { name: "prefix", value: query.get("prefix") ?? "" }),
      h("button", {}, "Show"),
    ),
    query.has("prefix_base64") && quiet("Only sort keys that begin with ", shown(prefix), "."),
    h("p", { id: "agreement" }, agreement(answer)),
    versions(answer),
    next && h("p", {}, h("a", { href: address("key", { ...Object.fromEntries(query), next }) }, "More sort keys")),
    h("h2", {}, "Owners"),
    table("Owners", ["node", "state then", "this read", "zone", "clients"], owners),
  ];
}
