// Installed plugins with their trials, and the built-in plugins.

import { admin } from "./api.js";
import { h, quiet, table, toned } from "./dom.js";
import { count, names } from "./format.js";

/** @param {InstalledPlugin} plugin */
function state({ quarantine, armed, waits }) {
  if (quarantine) return h("span", { class: "wrap" }, toned("critical", `in quarantine: ${quarantine.reason}`));
  return armed ? toned("ok", "armed") : toned("note", `waits for ${names(waits)}`);
}

export async function plugins() {
  const { plugins, builtin } = await admin("plugins");
  const included = builtin.map(({ name, role, keyspaces }) => [name, role, keyspaces.join(", ") || "-"]);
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
      ? table("Plugins", ["plugin", "role", "state", "keyspaces", "decisions", "failures"], installed)
      : quiet("Only the built-in plugins are there. ", h("code", {}, "mks plugin install"), " adds one."),
    trials.length > 0 && h("h2", {}, "On trial"),
    trials.length > 0 && table("Trials", ["plugin", "beside", "keyspace", "decisions", "differs", "failures"], trials),
    installed.length > 0 && quiet("Decisions are those of this node. They include those about plain overwrites."),
    h("h2", {}, "Built in"),
    table("Built-in plugins", ["plugin", "role", "keyspaces"], included),
  ];
}
