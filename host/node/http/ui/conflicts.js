// The latest conflicts: concurrent writes that met on the node that serves the page.

import { admin } from "./api.js";
import { address, h, quiet, table } from "./dom.js";
import { fromBase64, moment, shown, size, timestamp } from "./format.js";

const CARDS_MAX = 12;
/** Characters of a key that its card shows. */
const KEY_MAX = 80;

/** @param {Conflict} conflict */
function card({ keyspace, resolver, at_ms, partition_key, sort_key, versions, versions_all, value }) {
  const href = address("key", { keyspace, key_base64: partition_key, ...(sort_key && { prefix_base64: sort_key }) });
  const sort = sort_key && h("span", {}, " / ", shown(fromBase64(sort_key), KEY_MAX));
  const rows = versions
    .toSorted((one, other) => Number(BigInt(other.written) - BigInt(one.written)))
    .map((version) => [
      timestamp(version.written),
      `n${version.node}`,
      version.tombstone ? "delete" : size(version.size),
    ]);
  return h(
    "section",
    { class: "conflict", "data-key": href },
    h("h3", {}, h("a", { href }, shown(fromBase64(partition_key), KEY_MAX), sort), ` in ${keyspace}`),
    table("Concurrent writes", ["written (UTC)", "through", "#size"], rows),
    quiet(
      `${versions_all} versions met at ${moment(at_ms).slice(0, -4)} UTC. `,
      value && h("span", {}, `The result of ${resolver} begins with `, shown(fromBase64(value.head))),
    ),
  );
}

export async function latestConflicts() {
  const { conflicts } = await admin("conflicts");
  const note = conflicts.length > 0 ? "Examples from this node." : "This node has seen none since it started.";
  return [
    h("h2", { "data-key": "conflicts" }, "Latest conflicts"),
    quiet(note, " Only causal keyspaces that you may read appear here."),
    h("div", { class: "tiles", "data-key": "conflicts" }, ...conflicts.slice(0, CARDS_MAX).map(card)),
  ];
}
