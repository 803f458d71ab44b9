// The partitions and their owners.

import { admin } from "./api.js";
import { address, field, h, quiet, svg, table } from "./dom.js";
import { names } from "./format.js";
import { state } from "./nodes.js";

/** The picture shows the first owners of each partition, as concentric rings. */
const RINGS = 3;
/** With more ranges than this, the picture shows a sample of them. */
const ARCS_MAX = 512;

/** Hues a golden angle apart stay distinct for any number of nodes. @param {number} index */
const color = (index) => `oklch(0.68 0.14 ${Math.round(250 + index * 137.5) % 360})`;

/**
 * The SVG path of a ring segment.
 * @param {number} from share of the circle, clockwise from the top
 * @param {number} to
 * @param {number} outer radius
 * @param {number} inner radius
 */
function arc(from, to, outer, inner) {
  /** @type {(share: number, radius: number) => string} */
  const point = (share, radius) => {
    const angle = 2 * Math.PI * share;
    return `${(radius * Math.sin(angle)).toFixed(2)} ${(-radius * Math.cos(angle)).toFixed(2)}`;
  };
  // Each edge is drawn as two halves, because one SVG arc can't be a whole circle.
  const middle = (from + to) / 2;
  const forth = [middle, to].map((share) => `A${outer} ${outer} 0 0 1 ${point(share, outer)}`).join("");
  const back = [middle, from].map((share) => `A${inner} ${inner} 0 0 0 ${point(share, inner)}`).join("");
  return `M${point(from, outer)}${forth}L${point(to, inner)}${back}Z`;
}

/**
 * @param {AdminApi["ring"]} ring
 * @param {number} chosen partition
 * @param {(node: string) => import("./dom.js").Attributes} paint
 * @param {string} by
 */
function picture({ partitions, ranges }, chosen, paint, by) {
  const step = Math.ceil(ranges.length / ARCS_MAX);
  const drawn = ranges.filter((_, at) => at % step === 0);
  const slices = drawn.map(({ first, owners }, at) => {
    const [from, to] = [first / partitions, (drawn[at + 1]?.first ?? partitions) / partitions];
    const arcs = owners
      .slice(0, RINGS)
      .map((node, rank) => svg("path", { d: arc(from, to, 98 - rank * 16, 84 - rank * 16), ...paint(node) }));
    const link = { href: address("ring", { partition: String(first), by }), tabindex: -1 };
    return svg("a", link, svg("title", {}, `Partition ${first}: ${names(owners)}`), ...arcs);
  });
  return svg(
    "svg",
    { viewBox: "-100 -100 200 200", role: "img", "aria-label": "The owners of all partitions" },
    ...slices,
    svg("path", { class: "marker", d: arc(chosen / partitions, (chosen + 1) / partitions, 99.5, 50) }),
    svg("text", {}, `${partitions} partitions`),
    svg("text", { y: 10 }, "first owner outside"),
  );
}

/** @param {URLSearchParams} query */
export async function ring(query) {
  const [all, { members }] = await Promise.all([admin("ring"), admin("members")]);
  const [chosen, by] = [Number(query.get("partition")) || 0, query.get("by") === "zone" ? "zone" : "node"];
  // A node without a zone is a zone of its own.
  const groupOf = (/** @type {Member} */ member) => (by === "zone" && member.zone ? `z${member.zone}` : member.node);
  const groups = [...new Set(members.map(groupOf))];
  /** @param {string} node */
  const paint = (node) => {
    const member = members.find((member) => member.node === node);
    return { fill: member ? color(groups.indexOf(groupOf(member))) : "gray", class: !member?.alive && "down" };
  };
  /** @param {Member} member */
  const legend = (member) => {
    const square = svg("rect", { width: 1, height: 1, ...paint(member.node) });
    const swatch = svg("svg", { class: "swatch", viewBox: "0 0 1 1", "aria-hidden": "true" }, square);
    return [h("span", {}, swatch, `n${member.node}`), state(member), member.zone || "-", member.partitions];
  };
  const choices = ["node", "zone"].map((name) => h("option", { selected: name === by }, name));
  const form = h(
    "form",
    { "data-page": "ring" },
    field("Partition", { name: "partition", type: "number", min: 0, max: all.partitions - 1, value: chosen }),
    h("label", {}, "Colour by", h("select", { name: "by" }, ...choices)),
    h("button", {}, "Show"),
  );
  const range = all.ranges.find(({ first, last }) => first <= chosen && chosen <= last);
  const move =
    range?.next.length && `It moves to ${names(range.next)}${range.cut_over ? ", which have its data" : ""}.`;
  const details = range
    ? h("p", { class: "card" }, `Partition ${chosen} belongs to ${names(range.owners)}. `, move || "It does not move.")
    : quiet(`There is no partition ${chosen}.`);
  const side = h(
    "div",
    {},
    form,
    details,
    table("Owners", ["node", "state", "zone", "partitions"], members.map(legend)),
    quiet("A keyspace with N copies uses the first N owners. Pale parts belong to nodes that are down."),
  );
  return [h("h1", {}, "Ring"), h("div", { class: "ring" }, picture(all, chosen, paint, by), side)];
}
