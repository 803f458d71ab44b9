// The size and the traffic of each keyspace, its plugins, its conflicts and its busiest keys.

import { admin } from "./api.js";
import { latestConflicts } from "./conflicts.js";
import { address, h, icon, meter, quiet, table, toned } from "./dom.js";
import { count, fromBase64, latency, names, rate, shown, size } from "./format.js";
import { pluginsOfKeyspaces } from "./plugins.js";

/** The node reads a sample of its store for each estimate of the sizes, so the page asks for one rarely. */
const USAGE_MS = 10000;
/** Characters of a busy key that its row shows. */
const KEY_MAX = 80;

let usage = { askedAt: Number.NEGATIVE_INFINITY, keyspaces: /** @type {KeyspaceUsage[]} */ ([]) };

async function sizes() {
  const askedAt = performance.now();
  if (askedAt - usage.askedAt > USAGE_MS) usage = { askedAt, keyspaces: (await admin("usage")).keyspaces };
  return usage.keyspaces;
}

/** @type {(traffic: KeyspaceTraffic, keyspace: Keyspace | undefined) => HTMLElement} */
function conflicts({ concurrent_writes, concurrent_writes_per_second }, keyspace) {
  if (keyspace?.linearizable) return h("span", { class: "quiet" }, "none: ordered");
  if (keyspace?.data_type) return h("span", { class: "quiet" }, "none: merged");
  if (!keyspace?.causal) return h("span", { class: "quiet" }, "not known");
  return h("span", {}, rate(concurrent_writes_per_second), h("small", {}, `${count(concurrent_writes)} in all`));
}

/** @type {(traffic: KeyspaceTraffic, usage?: KeyspaceUsage, keyspace?: Keyspace) => import("./dom.js").Child[]} */
function row(traffic, usage, keyspace) {
  const { name, keys_hidden } = traffic;
  const about = usage?.lower_bound ? "at least " : usage?.exact ? "" : "about ";
  // Other keyspaces have siblings only after their resolver has failed, or has kept them.
  const mayHaveSiblings = (keyspace?.causal && !keyspace.data_type) || Number(usage?.keys_with_siblings) > 0;
  const siblings = usage ? about + count(usage.keys_with_siblings) : "not known";
  const href = address("data", { keyspace: name, siblings: "true" });
  const link = h("a", { href, "aria-label": `Keys with siblings in ${name}: ${siblings}` }, siblings);
  return [
    keys_hidden ? name : h("a", { href: address("data", { keyspace: name }) }, name),
    usage ? about + count(usage.keys) : "-",
    usage ? about + size(usage.bytes) : "-",
    rate(traffic.reads_per_second),
    rate(traffic.writes_per_second),
    conflicts(traffic, keyspace),
    mayHaveSiblings ? (keys_hidden ? siblings : link) : "-",
    `${latency(traffic.plugin_ms_per_second)}/s`,
    latency(traffic.plugin_ms),
  ];
}

/** @param {KeyspaceTraffic} traffic */
function busiest({ name, busiest, keys_hidden, reads_per_second, writes_per_second }) {
  const all = reads_per_second + writes_per_second;
  if (all === 0 && busiest.length === 0) return null;
  const rows = busiest.map((key) => {
    const text = [shown(fromBase64(key.partition_key), KEY_MAX)];
    if (key.sort_key) text.push(h("span", {}, " / "), shown(fromBase64(key.sort_key), KEY_MAX));
    const href = address("key", { keyspace: name, key_base64: key.partition_key });
    const share = Math.min(1, (key.reads_per_second + key.writes_per_second) / all || 0);
    return [
      // The beginning of a key names another key, so it gets no link.
      key.truncated ? h("span", { class: "key" }, ...text, " (cut)") : h("a", { class: "key", href }, ...text),
      meter(share, `${Math.round(100 * share)} %`),
      rate(key.reads_per_second),
      rate(key.writes_per_second),
    ];
  });
  const none = keys_hidden ? "Only users who may read this keyspace see its keys." : "No key stands out.";
  return h(
    "section",
    { class: "busiest", "data-key": name },
    h("h3", {}, name),
    rows.length > 0 ? table(`Busiest keys of ${name}`, ["key", "#share", "#reads", "#writes"], rows) : quiet(none),
  );
}

/**
 * The regions of the ring's places, in their order. A keyspace has its copies in the first of them. Unlike the list of
 * regions, the ring needs no right and no answer from other nodes.
 */
async function regionsInOrder() {
  const [{ ranges }, { members }] = await Promise.all([admin("ring"), admin("members")]);
  return [...new Set(ranges[0]?.owners.map((owner) => members.find(({ node }) => node === owner)?.region))];
}

/**
 * @param {URLSearchParams} _query
 * @param {AdminApi["identity"]} identity
 */
export async function keyspaces(_query, { observes, lost }) {
  const why = h("a", { href: "#nodes" }, "See why.");
  const [traffic, used, settings, latest] = await Promise.all([
    admin("traffic"),
    sizes(),
    admin("keyspaces"),
    observes ? latestConflicts() : [],
  ]);
  const definitions = settings.keyspaces.map(({ keyspace }) => keyspace);
  const plugins = await pluginsOfKeyspaces(definitions, observes);
  const regions = definitions.some((keyspace) => keyspace.regions) ? await regionsInOrder() : null;
  const rows = traffic.keyspaces.map((keyspace) => {
    const definition = definitions.find(({ name }) => name === keyspace.name);
    const usage = used.find(({ id }) => id === keyspace.id);
    const [name, ...rest] = row(keyspace, usage, definition);
    const marked = lost.includes(keyspace.name) ? h("span", {}, name, " ", toned("critical", "data lost")) : name;
    return [marked, ...(regions ? [regions.slice(0, definition?.regions ?? 0).join(", ") || "-"] : []), ...rest];
  });
  const header = ["keyspace", ...(regions ? ["regions"] : []), "#keys", "#size", "#reads", "#writes", "#conflicts"];
  const busy = traffic.keyspaces.map(busiest).filter(Boolean);
  return [
    h("h1", {}, "Keyspaces"),
    table("Keyspaces", [...header, "#keys with siblings", "#in plugin", "#all plugin time"], rows),
    quiet(
      "Rates are those of the last 10 seconds, and totals count since the nodes started. ",
      "A conflict is a write that did not know an earlier value, and became its sibling. ",
      "A plain keyspace can't tell a concurrent write from an overwrite, so its conflicts are not known.",
    ),
    traffic.missing.length > 0 &&
      h("p", { class: "notes" }, icon("note"), `Rates and totals lack ${names(traffic.missing)}. `, observes && why),
    ...plugins,
    h("h2", {}, "Busiest keys"),
    quiet(busy.length > 0 ? "Estimated from a sample of the requests." : "No keyspace has requests now."),
    h("div", { class: "tiles", "data-key": "busiest" }, ...busy),
    ...latest,
  ];
}
