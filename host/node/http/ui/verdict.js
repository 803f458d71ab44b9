// The answer to "how is the cluster doing?", and the counts of partitions behind it.

import { h, icon, svg, toned } from "./dom.js";
import { count, names } from "./format.js";

/** @param {Finding} finding */
export const toneOf = ({ warning }) => warning.severity.replace("SEVERITY_", "").toLowerCase();

/** More nodes than this are counted, not named. */
const NAMED_MAX = 3;
const BADGES_MAX = 12;

/** @param {NodeLoad[]} nodes */
function whoIsDown(nodes) {
  const down = nodes.filter((node) => node.down_since_ms).map(({ node }) => node);
  if (down.length === 0) return "copies are missing";
  if (down.length > NAMED_MAX) return `${down.length} nodes are down`;
  return `${names(down)} ${down.length > 1 ? "are" : "is"} down`;
}

/**
 * @param {AdminApi["diagnosis"]} diagnosis
 * @param {AdminApi["history"]} history
 * @returns {[tone: string, headline: string]}
 */
function judge({ findings, nodes }, { partitions, nodes: members }) {
  const tones = findings.map(toneOf);
  if (partitions?.unavailable || !nodes.some(({ ready }) => ready)) return ["critical", "Outage: requests fail"];
  if (tones.includes("critical")) return ["critical", "Critical: act now"];
  if (partitions?.degraded) return ["warning", `Degraded: ${whoIsDown(members)}`];
  return tones.includes("warning") ? ["warning", "Serving, but needs attention"] : ["ok", "Healthy"];
}

/** @param {Partitions} partitions */
function counts({ whole: complete, degraded, unavailable }) {
  const all = complete + degraded + unavailable;
  const parts = [
    { tone: "ok", name: "with all copies", number: complete, before: 0 },
    { tone: "warning", name: "short of a copy", number: degraded, before: complete },
    { tone: "critical", name: "without a quorum", number: unavailable, before: complete + degraded },
  ];
  const bar = parts.map(({ tone, number, before }) =>
    svg("rect", { class: tone, x: before, width: number, height: 1 }),
  );
  const entries = parts.map(({ tone, name, number }) => {
    const value = h("dd", { class: number ? `tone ${tone}` : "quiet" }, number > 0 && icon(tone), count(number));
    return h("div", {}, h("dt", {}, name), value);
  });
  return h(
    "div",
    { class: "partitions" },
    h("h2", {}, h("a", { href: "#ring" }, `${count(all)} partitions`)),
    svg("svg", { viewBox: `0 0 ${all} 1`, preserveAspectRatio: "none", "aria-hidden": "true" }, ...bar),
    h("dl", {}, ...entries),
  );
}

/**
 * One badge for each member, linked to the page of the nodes. A large cluster shows only those in trouble.
 * @type {(diagnosis: AdminApi["diagnosis"], members: NodeLoad[]) => HTMLElement}
 */
function badges({ nodes: reports }, members) {
  const all = members.map(({ node, down_since_ms }) => {
    const report = reports.find((report) => report.node === node);
    if (down_since_ms) return { node, tone: "critical", state: "down" };
    return report?.ready
      ? { node, tone: "ok", state: "" }
      : { node, tone: "warning", state: report ? "not serving" : "silent" };
  });
  const listed = all.filter(({ state }) => state || all.length <= BADGES_MAX).slice(0, BADGES_MAX);
  const words = listed.map(({ node, tone, state }) => toned(tone, `n${node} ${state}`.trim()));
  return h("a", { class: "badges", href: "#nodes", hidden: listed.length === 0 }, ...words);
}

/** @type {(diagnosis: AdminApi["diagnosis"], history: AdminApi["history"]) => HTMLElement} */
export function verdict(diagnosis, history) {
  const [tone, headline] = judge(diagnosis, history);
  // The headline replaces the beginning of the summary, such as "WARNING:".
  const summary = diagnosis.summary.replace(/^[A-Z]+: (?:requests fail; )?(.)/, (_, first) => first.toUpperCase());
  const words = h(
    "div",
    {},
    h("h1", { "aria-live": "polite" }, headline),
    h("p", {}, `${summary}.`),
    badges(diagnosis, history.nodes),
  );
  return h(
    "section",
    { class: `verdict ${tone}`, "aria-label": "Verdict" },
    h("div", { class: "statement" }, icon(tone), words),
    history.partitions && counts(history.partitions),
  );
}
