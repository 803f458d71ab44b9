// Installed plugins with their parameters and trials, the built-in plugins, and the plugins of each keyspace.

import { admin } from "./api.js";
import { h, quiet, table, toned } from "./dom.js";
import { count, fromBase64, names } from "./format.js";
import { whole } from "./value.js";

/** The end of the version of a plugin that has parameters. */
const BOUND = /\+[0-9a-f]{8}$/;
/** The list of plugins has up to 64 KiB for each, so the page of keyspaces asks for it rarely. */
const PARAMETERS_MS = 10000;

/** The rendered parameters of each installed plugin, by its full name. */
let known = { askedAt: Number.NEGATIVE_INFINITY, cells: /** @type {Map<string, HTMLElement>} */ (new Map()) };

/** @param {InstalledPlugin} plugin */
const fullName = ({ name, version }) => `${name}@${version}`;

/** @param {string} role */
const roleOf = (role) => h("span", {}, role, role === "inspector" && h("small", {}, "validator or filter"));

/** @param {InstalledPlugin} plugin */
function parametersOf({ version, parameters, here }) {
  // The node sends a map, whose order may change with each answer.
  const sorted = Object.entries(parameters).sort(([one], [other]) => (one < other ? -1 : 1));
  const all = sorted.map(([name, value]) =>
    h("div", { class: "parameter", "data-key": name }, h("small", {}, name), whole(fromBase64(value))),
  );
  if (all.length > 0) return h("div", {}, ...all);
  return BOUND.test(version) && !here.ready
    ? h("span", { class: "quiet" }, "not on this node yet")
    : h("span", {}, "-");
}

/** @param {string[]} wanted the full names of plugins */
async function refreshParameters(wanted) {
  const askedAt = performance.now();
  const isCurrent = (/** @type {string} */ name) => known.cells.has(name) && askedAt - known.askedAt < PARAMETERS_MS;
  if (wanted.every(isCurrent)) return;
  const { plugins } = await admin("plugins");
  known = { askedAt, cells: new Map(plugins.map((plugin) => [fullName(plugin), parametersOf(plugin)])) };
}

/**
 * The resolver or data type of each keyspace, and its validator.
 * @param {Keyspace[]} keyspaces
 * @param {boolean} observes whether the user may list plugins, and so read their parameters
 */
export async function pluginsOfKeyspaces(keyspaces, observes) {
  const uses = keyspaces.flatMap(({ name, resolver, data_type, validator }) =>
    Object.entries({ resolver, "data type": data_type, validator }).flatMap(([role, plugin]) =>
      plugin ? [{ name, role, plugin }] : [],
    ),
  );
  if (observes) await refreshParameters(uses.map(({ plugin }) => plugin).filter((plugin) => BOUND.test(plugin)));
  const parameters = (/** @type {string} */ plugin) => {
    if (!BOUND.test(plugin)) return "-";
    if (!observes) return h("span", { class: "quiet" }, "only for users who may observe");
    return known.cells.get(plugin)?.cloneNode(true) ?? h("span", { class: "quiet" }, "not known");
  };
  const rows = uses.map(({ name, role, plugin }) => [name, role, plugin, parameters(plugin)]);
  return [
    h("h2", { "data-key": "plugins" }, "Plugins of each keyspace"),
    table("Plugins of each keyspace", ["keyspace", "role", "plugin", "parameters"], rows),
  ];
}

/** @param {InstalledPlugin} plugin */
function state({ quarantine, armed, waits }) {
  if (quarantine) return h("span", { class: "wrap" }, toned("critical", `in quarantine: ${quarantine.reason}`));
  return armed ? toned("ok", "armed") : toned("note", `waits for ${names(waits)}`);
}

export async function plugins() {
  const { plugins, builtin } = await admin("plugins");
  const included = builtin.map(({ name, role, keyspaces, needs_parameters }) => [
    name,
    roleOf(role),
    needs_parameters ? "required" : "-",
    keyspaces.join(", ") || "-",
  ]);
  const installed = plugins.map((plugin) => [
    fullName(plugin),
    roleOf(plugin.role),
    state(plugin),
    plugin.keyspaces.join(", ") || "-",
    plugin.role === "inspector" ? "-" : count(plugin.here.conflicts),
    count(plugin.here.failures),
  ]);
  const bound = plugins.filter(({ version }) => BOUND.test(version)).map((one) => [fullName(one), parametersOf(one)]);
  const trials = plugins.flatMap((plugin) =>
    plugin.shadows.map((shadow) => [
      fullName(plugin),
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
    bound.length > 0 && h("h2", { "data-key": "parameters" }, "Parameters"),
    bound.length > 0 && table("Parameters", ["plugin", "parameters"], bound),
    h("h2", {}, "Built in"),
    table("Built-in plugins", ["plugin", "role", "parameters", "keyspaces"], included),
    builtin.some(({ needs_parameters }) => needs_parameters) &&
      quiet(
        "A plugin that requires parameters is installed when a keyspace gets it with ",
        h("code", {}, "--param NAME=VALUE"),
        ". It is then listed above, with its keyspaces.",
      ),
  ];
}
