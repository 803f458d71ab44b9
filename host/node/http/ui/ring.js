// The partitions and their owners.

import { admin } from "./api.js";
import { address, field, h, quiet, svg, table } from "./dom.js";
import { names } from "./format.js";
import { state } from "./nodes.js";

/** The picture shows the first owners of each partition, as concentric rings. */
const RINGS = 3;
/** With more ranges than this, the picture shows a sample of them. */
const ARCS_MAX = 512;

/**
 * Hues from teal to violet, in three shades. Red is kept for nodes that are down.
 * Steps of the golden ratio keep the hues apart for any number of nodes.
 * @param {number} index
 */
function color(index) {
  const hue = 180 + Math.round(120 * ((0.6 + index * 0.618) % 1));
  return `oklch(${[0.56, 0.71, 0.85][index % 3]} ${index % 3 === 2 ? 0.07 : 0.11} ${hue})`;
}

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
 * @param {string[]} down nodes
 */
function picture({ partitions, ranges }, chosen, paint, by, down) {
  const step = Math.ceil(ranges.length / ARCS_MAX);
  const drawn = ranges.filter((_, at) => at % step === 0);
  const slices = drawn.map(({ first, owners }, at) => {
    const [from, to] = [first / partitions, (drawn[at + 1]?.first ?? partitions) / partitions];
    const arcs = owners.slice(0, RINGS).map((node, rank) => {
      const outer = 98 - rank * 16;
      // Stripes mark a node that is down for those who can't see its red.
      const bands = down.includes(node) ? [0, 5.5, 11].map((gap) => arc(from, to, outer - gap, outer - gap - 3)) : null;
      return svg("path", { d: bands?.join("") ?? arc(from, to, outer, outer - 14), ...paint(node) });
    });
    const link = { href: address("ring", { partition: String(first), by }), tabindex: -1 };
    return svg("a", link, svg("title", {}, `Partition ${first}: ${names(owners)}`), ...arcs);
  });
  return svg(
    "svg",
    { viewBox: "-100 -100 200 200", role: "img", "aria-label": "The owners of all partitions" },
    ...slices,
    svg("path", { class: "marker", d: arc(chosen / partitions, (chosen + 1) / partitions, 99.5, 50) }),
    svg("text", { y: -3 }, `${partitions} partitions`),
    svg("text", { y: 7 }, "first owner outside"),
    down.length > 0 &&
      svg("text", { y: 17, class: "trouble" }, down.length > 1 ? `${down.length} nodes are down` : `n${down} is down`),
  );
}

/** @param {URLSearchParams} query */
export async function ring(query) {
  const [all, { members }] = await Promise.all([admin("ring"), admin("members")]);
  const hasRegions = members.some(({ region }) => region);
  const [chosen, by] = [Number(query.get("partition")) || 0, query.get("by") === "zone" ? "zone" : "node"];
  // A node without a zone is a zone of its own.
  const groupOf = (/** @type {Member} */ member) => (by === "zone" && member.zone ? `z${member.zone}` : member.node);
  const groups = [...new Set(members.map(groupOf))];
  const down = members.filter(({ alive }) => !alive).map(({ node }) => node);
  /** @param {string} node */
  const paint = (node) => {
    const member = members.find((member) => member.node === node);
    return { fill: member ? color(groups.indexOf(groupOf(member))) : "gray", class: down.includes(node) && "down" };
  };
  /** @param {Member} member */
  const legend = (member) => {
    const square = svg("path", {
      d: member.alive ? "M0 0h5v5H0Z" : "M0 0h5v1H0ZM0 2h5v1H0ZM0 4h5v1H0Z",
      ...paint(member.node),
    });
    const swatch = svg("svg", { class: "swatch", viewBox: "0 0 5 5", "aria-hidden": "true" }, square);
    const places = [...(hasRegions ? [member.region || "-"] : []), member.zone || "-"];
    return [h("span", {}, swatch, `n${member.node}`), state(member), ...places, member.partitions];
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
    table("Owners", ["node", "state", ...(hasRegions ? ["region"] : []), "zone", "#partitions"], members.map(legend)),
    quiet("A keyspace with N copies uses the first N owners. Red, striped parts belong to nodes that are down."),
    hasRegions && quiet("The owners of the first region come first, so the picture may show only those."),
  );
  return [h("h1", {}, "Ring"), h("div", { class: "ring" }, picture(all, chosen, paint, by, down), side)];
}
