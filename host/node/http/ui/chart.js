// Line graphs over time. All graphs of a page share one cursor, which the pointer or the arrow keys move.

import { h, svg, table, update } from "./dom.js";
import { clock } from "./format.js";

/**
 * @typedef {object} Series
 * @property {string} name
 * @property {string} pen the CSS classes of the line
 * @property {(number | null)[]} values one for each of the chart's times; null where there is no data
 * @property {number | null} now
 *
 * @typedef {object} Chart
 * @property {string} title unique on its page
 * @property {(value: number) => string} format
 * @property {number} least the lowest top of the vertical axis, so that noise does not fill the graph
 * @property {boolean} [bytes] whether the axis counts in powers of 1024
 * @property {number} from Unix milliseconds at the left edge
 * @property {number} to
 * @property {number[]} times ascending
 * @property {Series[]} series
 */

/** Lines are drawn in a square of this size, which the browser stretches. Texts are placed by percentages. */
const SIDE = 1000;
const TICKS_MAX = 5;
const TICK_MINUTES = [1, 2, 3, 5, 10, 15];
const TABLE_ROWS = 12;

/** The latest data of each graph, by title. @type {Map<string, Chart>} */
const charts = new Map();
/** The time that the graphs read out. Null: they show the current values. @type {number | null} */
let cursor = null;

const percent = (/** @type {number} */ share) => `${(100 * share).toFixed(2)}%`;
/** @type {(chart: Chart, time: number) => number} */
const across = ({ from, to }, time) => Math.max(0, Math.min(1, (time - from) / (to - from)));
/** @type {(chart: Chart, value: number | null | undefined) => string} */
const text = ({ format }, value) => (typeof value === "number" ? format(value) : "no data");

/** The index of the point that is closest to `time`. @type {(chart: Chart, time: number) => number} */
const nearest = ({ times }, time) =>
  times.reduce((best, at, index) => (Math.abs(at - time) < Math.abs((times[best] ?? 0) - time) ? index : best), 0);

/** Round values for the vertical axis, from zero to at least the highest value. @param {Chart} chart */
function levels({ series, least, bytes }) {
  const highest = Math.max(least, ...series.map(({ values }) => Math.max(...values.map((value) => value ?? 0))));
  const unit = bytes ? 1024 ** Math.floor(Math.log2(highest) / 10) : 1;
  const power = unit * 10 ** Math.floor(Math.log10(highest / unit / 4));
  const step = power * ([1, 2, 5].find((factor) => highest <= 4 * factor * power) ?? 10);
  return Array.from({ length: Math.ceil(highest / step) + 1 }, (_, index) => index * step);
}

/** @param {Chart} chart */
function timeAxis(chart) {
  const step = 60000 * (TICK_MINUTES.find((minutes) => chart.to - chart.from <= minutes * 60000 * TICKS_MAX) ?? 15);
  const first = Math.ceil(chart.from / step) * step;
  const times = Array.from({ length: TICKS_MAX }, (_, index) => first + index * step).filter((at) => at <= chart.to);
  return times.map((time) => {
    const x = percent(across(chart, time));
    const label = svg("text", { x, y: "100%", dy: 17, class: "time" }, clock(time).slice(0, 5));
    return svg("g", {}, svg("line", { x1: x, x2: x, y1: "100%", y2: "103%", class: "grid" }), label);
  });
}

/**
 * The line of a series and the area below it. Both break where there is no data.
 * @type {(chart: Chart, series: Series, top: number) => SVGElement}
 */
function trace(chart, { pen, values }, top) {
  let [line, area] = ["", ""];
  values.forEach((value, index) => {
    if (value === null) return;
    const x = (SIDE * across(chart, chart.times[index] ?? 0)).toFixed(1);
    const point = `${x} ${(SIDE * (1 - value / top)).toFixed(0)}`;
    const [begins, ends] = [typeof values[index - 1] !== "number", typeof values[index + 1] !== "number"];
    // A segment without length makes a dot of a point between two gaps.
    line += begins ? `M${point}h0` : `L${point}`;
    area += `${begins ? `M${x} ${SIDE}` : ""}L${point}${ends ? `V${SIDE}Z` : ""}`;
  });
  return svg("g", { class: pen }, svg("path", { class: "area", d: area }), svg("path", { class: "line", d: line }));
}

/** @type {(chart: Chart, index: number, top: number) => SVGElement} */
function marker(chart, index, top) {
  const x = percent(across(chart, chart.times[index] ?? 0));
  const dots = chart.series.map(({ pen, values }) => {
    const value = values[index];
    return typeof value === "number" && svg("circle", { class: pen, cx: x, cy: percent(1 - value / top), r: 3.5 });
  });
  return svg("g", { class: "cursor" }, svg("line", { x1: x, x2: x, y1: 0, y2: "100%" }), ...dots);
}

/** @type {(chart: Chart, index: number | null) => SVGElement} */
function plot(chart, index) {
  const marks = levels(chart);
  const top = marks.at(-1) ?? 1;
  const grid = marks.map((value) => {
    const y = percent(1 - value / top);
    const label = svg(
      "text",
      { x: -8, y, dy: 4, class: "level" },
      value ? chart.format(value).replace(".0 ", " ") : "0",
    );
    return svg("g", {}, svg("line", { x1: 0, x2: "100%", y1: y, y2: y, class: "grid" }), label);
  });
  const lines = chart.series.map((series) => trace(chart, series, top)).reverse();
  const isEmpty = chart.series.every(({ values }) => values.every((value) => value === null));
  return svg(
    "svg",
    { "aria-hidden": "true" },
    svg("g", {}, ...grid),
    svg("g", {}, ...timeAxis(chart)),
    svg("svg", { viewBox: `0 0 ${SIDE} ${SIDE}`, preserveAspectRatio: "none" }, ...lines),
    isEmpty && svg("text", { x: "50%", y: "45%", class: "time" }, "No data in this time"),
    index !== null && marker(chart, index, top),
  );
}

/**
 * A graph with its current values, or with those at the cursor. For assistive technology it is a slider over time.
 * @param {Chart} chart
 */
export function graph(chart) {
  charts.set(chart.title, chart);
  const index = cursor === null ? null : nearest(chart, cursor);
  const time = index === null ? chart.to : (chart.times[index] ?? chart.to);
  const when = index === null ? "now" : `${clock(time)} UTC`;
  const reading = (/** @type {Series} */ { values, now }) => text(chart, index === null ? now : values[index]);
  const legend = chart.series.map((series) => {
    const paths = [svg("path", { class: "area", d: "M1 3H15V10H1Z" }), svg("path", { class: "line", d: "M1 3H15" })];
    const sample = svg("svg", { class: `sample ${series.pen}`, "aria-hidden": "true" }, ...paths);
    return h("div", { class: "reading" }, h("dt", {}, sample, series.name), h("dd", {}, reading(series)));
  });
  const slider = {
    class: "plot",
    role: "slider",
    tabindex: 0,
    "aria-label": chart.title,
    "aria-valuemin": chart.from,
    "aria-valuemax": chart.to,
    "aria-valuenow": time,
    "aria-valuetext": `${when}: ${chart.series.map((series) => `${series.name} ${reading(series)}`).join(", ")}`,
  };
  return h(
    "section",
    { class: "chart", "data-key": chart.title },
    h("div", { class: "caption" }, h("h3", {}, chart.title), h("span", { class: "when" }, when)),
    h("dl", {}, ...legend),
    h("div", slider, plot(chart, index)),
  );
}

/** The text alternative of graphs with equal times: a table of their values, newest first. @param {Chart[]} all */
export function asTable(all) {
  const columns = all.flatMap((chart) => chart.series.map((series) => ({ chart, series })));
  const { from = 0, to = 0, times = [] } = all[0] ?? {};
  const period = (to - from) / TABLE_ROWS;
  const periods = Map.groupBy(times.keys(), (index) => Math.floor((times[index] ?? 0) / period) * period);
  const rows = [...periods].reverse().map(([start, indexes]) => [
    clock(start),
    ...columns.map(({ chart, series }) => {
      const known = indexes.flatMap((index) => series.values[index] ?? []);
      return text(chart, known.length > 0 ? Math.max(...known) : null);
    }),
  ]);
  const header = ["from (UTC)", ...columns.map(({ chart, series }) => `#${chart.title}: ${series.name}`)];
  const summary = h("summary", {}, "The graphs as a table, with the highest values of each period");
  return h("details", { class: "as-table" }, summary, table("Values of the graphs", header, rows));
}

/** @param {number | null} time */
function moveCursor(time) {
  if (time === cursor) return;
  cursor = time;
  for (const shown of document.querySelectorAll(".chart")) {
    const chart = charts.get(shown.getAttribute("data-key") ?? "");
    if (chart) update(shown, graph(chart));
  }
}

/** The graph in which an event happened. @param {Event} event */
function targetOf({ target }) {
  const slider = target instanceof Element ? target.closest(".plot") : null;
  const chart = charts.get(slider?.ariaLabel ?? "");
  return slider && chart && { slider, chart };
}

/** @param {PointerEvent} event */
function point(event) {
  const box = targetOf(event)?.slider.firstElementChild?.getBoundingClientRect();
  const chart = targetOf(event)?.chart;
  if (box && chart) {
    const time = chart.from + ((event.clientX - box.left) / box.width) * (chart.to - chart.from);
    moveCursor(chart.times[nearest(chart, time)] ?? null);
  } else if (!document.activeElement?.matches(".plot:focus-visible")) moveCursor(null);
}

/** @param {KeyboardEvent} event */
function step(event) {
  const chart = targetOf(event)?.chart;
  if (!chart || event.altKey || event.ctrlKey || event.metaKey) return;
  if (event.key === "Escape") return moveCursor(null);
  const [at, last] = [nearest(chart, cursor ?? chart.to), chart.times.length - 1];
  const moves = { ArrowLeft: at - 1, ArrowRight: at + 1, PageDown: at - 10, PageUp: at + 10, Home: 0, End: last };
  const index = new Map(Object.entries(moves)).get(event.key);
  if (index === undefined) return;
  event.preventDefault();
  moveCursor(chart.times[Math.max(0, Math.min(last, index))] ?? null);
}

document.addEventListener("pointermove", point);
document.addEventListener("pointerdown", point);
document.addEventListener("keydown", step);
document.documentElement.addEventListener("mouseleave", () => moveCursor(null));
// A screen reader announces each change of a slider that has the focus, so the focus stops the readout at one point.
document.addEventListener("focusin", (event) => {
  const chart = targetOf(event)?.chart;
  moveCursor(chart ? (cursor ?? chart.times.at(-1) ?? null) : null);
});
addEventListener("hashchange", () => moveCursor(null));
