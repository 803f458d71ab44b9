// The first page: the verdict, the problems with the commands that fix them, and graphs of the load.

import { admin } from "./api.js";
import { asTable, graph } from "./chart.js";
import { h, icon, quiet, toned } from "./dom.js";
import { clock, count, latency, moment, names, rate, size } from "./format.js";
import { perSecond, rangeHeading, rangeOf, timeline } from "./timeline.js";
import { toneOf, verdict } from "./verdict.js";

/** @typedef {Awaited<ReturnType<typeof timeline>>} Timeline */

/** @type {(finding: Finding, nodes: NodeLoad[]) => HTMLElement} */
function card(finding, nodes) {
  const { code, text, command, machine, steps } = finding.warning;
  const since = code === "NODE_DOWN" && nodes.find(({ node }) => node === machine)?.down_since_ms;
  const copy = h("button", { type: "button", "aria-label": `Copy the command for ${code}` }, "Copy");
  const list = h("ol", {}, ...steps.map((step) => h("li", {}, step)));
  return h(
    "section",
    { class: `card finding ${toneOf(finding)}`, "aria-label": code, "data-key": `${code} ${machine}` },
    quiet(
      toned(toneOf(finding), `${toneOf(finding).toUpperCase()} ${code}`),
      ` reported by ${names(finding.reporters)}`,
      since && `, since ${moment(since).slice(0, -4)} UTC`,
    ),
    h("p", {}, text.replace(`${code}: `, "")),
    h(
      "p",
      { class: "command" },
      h("span", { class: "quiet" }, machine === "0" ? "Run:" : `Run on the machine of n${machine}:`),
      h("code", {}, command),
      copy,
    ),
    steps.length > 0 && h("details", {}, h("summary", {}, "If that does not help"), list),
  );
}

/** @type {(timeline: Timeline) => import("./chart.js").Chart[]} */
function charts({ answer, from, to, times, points }) {
  /** @type {(name: string, pen: string, read: (point: Point) => number | undefined) => import("./chart.js").Series} */
  const series = (name, pen, read) => {
    const of = (/** @type {Point | undefined} */ point) => (point && read(point)) ?? null;
    return { name, pen, values: points.map(of), now: of(answer.recent) };
  };
  const operations = [
    series("reads", "first filled", (point) => perSecond(point, "keys_read")),
    series("writes", "second", (point) => perSecond(point, "keys_written")),
  ];
  const latencies = [
    series("p50", "first filled", (point) => point.p50_ms),
    series("p99", "second", (point) => point.p99_ms),
  ];
  const fails = points.some((point) => Number(point?.errors));
  const errors = series("failed operations", fails ? "alarm filled" : "plain", (point) => perSecond(point, "errors"));
  const disk = series("all nodes", "third filled", (point) => Number(point.disk_bytes));
  return [
    { title: "Operations per second", format: rate, least: 4, series: operations },
    { title: "Latency", format: latency, least: 1, series: latencies },
    { title: "Errors per second", format: rate, least: 1, series: [errors] },
    { title: "Disk use", format: size, least: 4096, bytes: true, series: [disk] },
  ].map((chart) => ({ ...chart, from, to, times }));
}

/** @param {Timeline} timeline */
function totals({ points }) {
  const total = (/** @type {"keys_read" | "keys_written" | "errors"} */ name) =>
    count(points.reduce((sum, point) => sum + Number(point?.[name] ?? 0), 0));
  const text = `In this time: ${total("keys_read")} reads, ${total("keys_written")} writes, ${total("errors")} errors.`;
  return h("span", { id: "totals" }, text);
}

/** Says whose load the graphs lack. @param {NodeLoad} node */
function lacking({ node, missing, until_ms }) {
  const when = until_ms === "0" ? "" : ` after ${clock(until_ms)} UTC`;
  return missing && h("p", { "data-key": node }, icon("note"), `The graphs lack n${node}${when}: ${missing}.`);
}

/** @param {URLSearchParams} query */
export async function health(query) {
  const range = rangeOf(query);
  const [diagnosis, line] = await Promise.all([admin("diagnosis"), timeline(range)]);
  const all = charts(line);
  const cards = diagnosis.findings.map((finding) => card(finding, line.answer.nodes));
  return [
    verdict(diagnosis, line.answer),
    h("div", { class: "tiles", "data-key": "findings" }, ...cards),
    rangeHeading(range),
    h("div", { class: "notes", "data-key": "lacking" }, ...line.answer.nodes.map(lacking)),
    h("div", { class: "tiles", "data-key": "graphs" }, ...all.map(graph)),
    h("div", { class: "notes" }, quiet(totals(line), " Times are in UTC.")),
    asTable(all),
  ];
}
