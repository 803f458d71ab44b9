// The cluster's recent load, from the history that the nodes keep in memory.

import { admin } from "./api.js";
import { address, h } from "./dom.js";

const MINUTE = 60000;
/** A node has the points of the other nodes after this time at the latest. Only an older hole is a gap. */
const DELAY_MS = 5000;

/** The graphs of a new cluster begin at its first point, but span at least this time. */
const SPAN_MS_MIN = 5 * MINUTE;

const HOUR = { id: "1h", name: "1 hour", title: "The last hour", ms: 60 * MINUTE, stepMs: 10000 };
const RANGES = [
  { id: "5m", name: "5 min", title: "The last 5 minutes", ms: 5 * MINUTE, stepMs: 2000 },
  { id: "15m", name: "15 min", title: "The last 15 minutes", ms: 15 * MINUTE, stepMs: 5000 },
  HOUR,
];

/** @typedef {typeof HOUR} Range */

/** The points received so far, so that a refresh asks only for new ones. */
let known = { range: HOUR, run: "", since: "0", points: /** @type {Map<number, Point>} */ (new Map()) };

/** @param {URLSearchParams} query */
export const rangeOf = (query) => RANGES.find(({ id }) => id === query.get("range")) ?? HOUR;

/** The heading above the graphs, with links to the other ranges. @param {Range} chosen */
export function rangeHeading(chosen) {
  const links = RANGES.map(({ id, name }) =>
    h("a", { href: address("health", { range: id }), "aria-current": id === chosen.id && "true" }, name),
  );
  const group = h("div", { class: "ranges", role: "group", "aria-label": "Time range" }, ...links);
  return h("div", { class: "heading", "data-key": "ranges" }, h("h2", {}, chosen.title), group);
}

/** The current state of all nodes, without points. */
export const present = () => admin("history", `?since_ms=${Number.MAX_SAFE_INTEGER}`);

/**
 * The node's latest answer, and one entry for each step of the range. A step without data has no point.
 * @param {Range} range
 */
export async function timeline(range) {
  const ask = (/** @type {string} */ since) => admin("history", `?since_ms=${since}&step_ms=${range.stepMs}`);
  let before = known.range === range && known.run ? known : null;
  let answer = await ask(before?.since ?? "0");
  if (before && answer.run !== before.run) [before, answer] = [null, await ask("0")];
  const [to, step] = [Number(answer.now_ms), range.stepMs];
  const oldest = to - range.ms;
  const all = [...(before?.points.values() ?? []), ...answer.points].filter(({ at_ms }) => Number(at_ms) >= oldest);
  const points = new Map(all.map((point) => [Number(point.at_ms), point]));
  known = { range, run: answer.run, since: answer.next_since_ms, points };
  const from = Math.min(to - SPAN_MS_MIN, ...points.keys());
  const [first, last] = [Math.ceil(from / step) * step, Math.max(to - step - DELAY_MS, ...points.keys())];
  const times = Array.from({ length: Math.floor((last - first) / step) + 1 }, (_, index) => first + index * step);
  return { answer, from, to, times, points: times.map((time) => points.get(time)) };
}

/** @type {(point: Point, ...counts: ("keys_read" | "keys_written" | "errors")[]) => number} */
export const perSecond = (point, ...counts) =>
  counts.reduce((sum, name) => sum + Number(point[name]), 0) / Math.max(1, point.seconds);
