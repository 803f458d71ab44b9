// Installed plugins, their trials, and the latest conflicts.

import { admin } from "./api.js";
import { address, h, quiet, table, toned } from "./dom.js";
import { count, fromBase64, moment, names, shown, size, timestamp } from "./format.js";

/** @param {InstalledPlugin} plugin */
function state({ quarantine, armed, waits }) {
  if (quarantine) return h("span", { class: "wrap" }, toned("critical", `in quarantine: ${quarantine.reason}`));
  return armed ? toned("ok", "armed") : toned("note", `waits for ${names(waits)}`);
}

/** @param {Conflict} conflict */
function card({ keyspace, resolver, at_ms, partition_key, sort_key, versions, value }) {
  const key = h(
    "a",
    { href: address("key", { keyspace, key_base64: partition_key }) },
    shown(fromBase64(partition_key)),
  );
  const rows = versions.map((version) => [
    version.kept ? toned("ok", "kept") : value ? "merged" : "dropped",
    timestamp(version.written),
    `n${version.node}`,
    version.tombstone ? "a delete" : size(version.size),
  ]);
  return h(
    "section",
    { class: "card" },
    h("p", {}, key, sort_key && " / ", sort_key && shown(fromBase64(sort_key)), ` in ${keyspace}`),
    table("Versions", ["outcome", "written (UTC)", "by", "value"], rows),
    value && h("p", {}, "The merged value begins with ", shown(fromBase64(value.head))),
    quiet(`${resolver} decided at ${moment(at_ms)} UTC.`),
  );
}

export async function plugins() {
  const [{ plugins }, { conflicts }] = await Promise.all([admin("plugins"), admin("conflicts")]);
  const installed = plugins.map((plugin) => [
    `${plugin.name}@${plugin.version}`,
    plugin.role,
    state(plugin),
    plugin.keyspaces.join(", ") || "-",
    count(plugin.here.conflicts),
    count(plugin.here.failures),
  ]);
  const trials = plugins.flatMap(({ name, version, shadows }) =>
    shadows.map((shadow) => [
      `${name}@${version}`,
      shadow.beside,
      shadow.keyspace,
      ...[shadow.conflicts, shadow.differs, shadow.failures].map(count),
    ]),
  );
  return [
    h("h1", {}, "Plugins"),
    installed.length > 0
      ? table("Plugins", ["plugin", "role", "state", "keyspaces", "conflicts", "failures"], installed)
      : quiet("Only the built-in plugins are there. ", h("code", {}, "mks plugin install"), " adds one."),
    trials.length > 0 && h("h2", {}, "On trial"),
    trials.length > 0 && table("Trials", ["plugin", "beside", "keyspace", "conflicts", "differs", "failures"], trials),
    h("h2", {}, "Latest conflicts"),
    quiet("Samples of this node, from keyspaces that you may read. A write that replaces a value counts too."),
    ...(conflicts.length > 0 ? conflicts.map(card) : [quiet("There were none since the node started.")]),
  ];
}
