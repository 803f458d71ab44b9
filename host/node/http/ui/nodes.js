// The members, their load, and the data that moves between them.

import { admin, regions } from "./api.js";
import { h, icon, meter, quiet, table, toned } from "./dom.js";
import { count, latency, moment, names, rate, rounded, size, span } from "./format.js";
import { perSecond, present } from "./timeline.js";

/** @param {Member} member */
export function state({ alive, linked, standing }) {
  const word = standing.replace("STANDING_", "").toLowerCase();
  if (!alive) return toned("critical", word === "up" ? "down" : `down, ${word}`);
  return linked ? toned(word === "up" ? "ok" : "note", word) : toned("warning", "not connected");
}

/** @param {AdminApi["moves"]} moves */
function progress({ change, waits }) {
  if (!change && waits.length === 0) return [quiet("No data moves.")];
  const done = change ? change.partitions - change.left : 0;
  return [
    change && h("p", {}, `Change ${change.id}: ${done} of ${change.partitions} partitions have moved.`),
    change && h("progress", { value: done, max: change.partitions, "aria-label": "Moved partitions" }),
    h("ul", {}, ...waits.map((wait) => h("li", {}, wait))),
  ];
}

/** @type {(member: Member, load: NodeLoad | undefined, report: NodeReport | undefined, now: string) => HTMLElement} */
function condition(member, load, report, now) {
  const since = load?.down_since_ms;
  const word = report && !report.ready && member.alive ? toned("critical", "not serving") : state(member);
  const detail = since
    ? `since ${moment(since).slice(0, -4)} UTC, for ${span(Math.max(0, Number(now) - Number(since)))}`
    : load?.missing || (report && `for ${span(report.uptime_ms)}`);
  return h("span", {}, word, h("small", {}, detail));
}

/** @type {(used: string, limit: number | undefined, rest: string) => HTMLElement} */
const usage = (used, limit, rest) =>
  limit ? h("span", {}, meter(Number(used) / limit, size(used)), h("small", {}, rest)) : h("span", {}, size(used));

/**
 * The cells of a node's load. Of a node without a history, the diagnosis may still have the memory and the disk.
 * @param {NodeLoad} load
 * @param {NodeReport | undefined} report
 */
function cells(load, report) {
  const { recent, missing, cpu_cores, cores, memory_limit_bytes: limit, disk_bytes, disk_free_bytes: free } = load;
  const cpu = meter(cpu_cores / cores || 0, `${Math.round((100 * cpu_cores) / cores || 0)} %`);
  const last =
    load.until_ms === "0" ? "-" : h("span", { class: "quiet" }, size(disk_bytes), h("small", {}, "last known"));
  const sizes = report ? [size(report.resident_bytes), size(report.disk_bytes)] : ["-", last];
  const meters = [
    usage(load.resident_bytes, Number(limit), `of ${size(limit ?? 0)}`),
    usage(disk_bytes, Number(free) + Number(disk_bytes), `${size(free ?? 0)} free`),
  ];
  return [
    recent ? rate(perSecond(recent, "keys_read", "keys_written")) : "-",
    recent?.p99_ms === undefined ? "-" : latency(recent.p99_ms),
    recent ? rate(perSecond(recent, "errors")) : "-",
    missing ? "-" : h("span", {}, cpu, h("small", {}, `of ${rounded(cores)} ${cores === 1 ? "core" : "cores"}`)),
    ...(missing ? sizes : meters),
    Number(load.hints_pending) ? toned("warning", count(load.hints_pending)) : "0",
    missing ? "-" : count(load.hints_held),
  ];
}

/**
 * One row for each member: the delays of its disk, and its round trips to the others.
 * @param {Member[]} members
 * @param {AdminApi["diagnosis"]} diagnosis
 */
function delays(members, { nodes: reports, findings }) {
  const time = (/** @type {string} */ us) => latency(Number(us) / 1000);
  const slow = findings.filter(({ warning }) => warning.code === "NODE_SLOW").flatMap(({ reporters }) => reporters);
  const rows = members.map(({ node: from }) => {
    const measured = new Map(reports.find(({ node }) => node === from)?.delays.map((delay) => [delay.node, delay]));
    const own = measured.get(from);
    const trips = members.map(({ node: to }) => {
      const delay = to !== from && measured.get(to);
      return delay ? h("span", {}, time(delay.round_trip_us), h("small", {}, `up to ${time(delay.peak_us)}`)) : "-";
    });
    const disk = [own?.disk_read_us, own?.disk_write_us].map((us) => (us && us !== "0" ? time(us) : "-"));
    return [slow.includes(from) ? toned("warning", `n${from} slow`) : h("b", {}, `n${from}`), ...disk, ...trips];
  });
  return table("Delays", ["node", "#disk read", "#disk write", ...members.map(({ node }) => `#to n${node}`)], rows);
}

/** @param {Region} region */
function reach({ members, reachable, leaving }) {
  if (reachable === 0) return toned("critical", "cut off");
  if (reachable < members.length) return toned("warning", `${reachable} of ${members.length} reachable`);
  return leaving ? toned("note", "leaving") : toned("ok", "reachable");
}

/** @param {Region} region */
function lag({ witness, hints, oldest_hint_ms }) {
  if (witness) return "-";
  if (hints === "0") return "none";
  return h(
    "span",
    {},
    toned("warning", `up to ${span(oldest_hint_ms)}`),
    h("small", {}, `${count(hints)} ${hints === "1" ? "hint" : "hints"}`),
  );
}

/** @param {Regions} answer */
function regionTable({ regions: all, node, region: own, missing, without_region }) {
  const rows = all.map((region) => [
    h("span", {}, h("b", {}, region.name), h("small", {}, region.name === own && "this node")),
    reach(region),
    h("span", { class: "wrap" }, names(region.members)),
    h("span", { class: "wrap" }, region.witness ? "none: a witness region" : region.keyspaces.join(", ") || "-"),
    region.round_trip_us === undefined ? "-" : latency(Number(region.round_trip_us) / 1000),
    lag(region),
  ]);
  const note = (/** @type {string} */ text) => h("p", { class: "notes" }, icon("note"), text);
  return h(
    "section",
    { "data-key": "regions" },
    h("h2", {}, "Regions"),
    table("Regions", ["region", "state", "members", "keyspaces", "#round trip", "#lag"], rows),
    quiet(`As n${node} sees them. The lag is the age of the oldest write that other regions keep for it as a hint.`),
    missing.length > 0 && note(`The lags lack the hints on ${names(missing)}.`),
    without_region.length > 0 && note(`Without a region: ${names(without_region)}.`),
  );
}

/** The members, and their regions. A cluster without regions gets no request for those. */
async function membersAndRegions() {
  const answer = await admin("members");
  return { ...answer, layout: answer.members.some(({ region }) => region) ? await regions() : null };
}

export async function nodes() {
  const [{ members, removed, layout }, diagnosis, moves, history] = await Promise.all([
    membersAndRegions(),
    admin("diagnosis"),
    admin("moves"),
    present(),
  ]);
  const reportOf = (/** @type {Member} */ member) => diagnosis.nodes.find(({ node }) => node === member.node);
  const loads = members.map((member) => {
    const load = history.nodes.find(({ node }) => node === member.node);
    const first = [h("b", {}, `n${member.node}`), condition(member, load, reportOf(member), history.now_ms)];
    return [...first, ...(load ? cells(load, reportOf(member)) : [])];
  });
  const roster = members.map((member) => {
    const report = reportOf(member);
    return [
      `n${member.node}`,
      member.leader ? "leader" : member.voter ? "voter" : "learner",
      ...(layout ? [member.region || "-"] : []),
      member.zone || "-",
      member.client_address,
      report?.version ?? "-",
      member.weight,
      member.partitions,
      report ? count(report.records_estimate) : "-",
      report ? count(report.operations) : "-",
      member.alive ? `${member.clock_offset_ms} ms` : "-",
    ];
  });
  const load = ["#operations", "#p99", "#errors", "#CPU", "#memory", "#disk", "#hints for it", "#hints on it"];
  const numbers = ["#weight", "#partitions", "#records", "#in flight", "#clock"];
  return [
    h("h1", {}, "Nodes"),
    table("Load", ["node", "state", ...load], loads),
    quiet("Operations are those that the node coordinated in the last 10 seconds."),
    layout && regionTable(layout),
    h("h2", {}, "Delays"),
    delays(members, diagnosis),
    quiet("The longest disk calls, and the round trips between nodes, in the last 3 seconds."),
    h("h2", {}, "Members"),
    table(
      "Members",
      ["node", "epoch log", ...(layout ? ["region"] : []), "zone", "clients", "version", ...numbers],
      roster,
    ),
    quiet(`Clocks are compared with that of n${diagnosis.node}.`, removed.length > 0 && ` Removed: ${names(removed)}.`),
    h("h2", {}, "Moves"),
    ...progress(moves),
  ];
}
