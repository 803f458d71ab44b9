// The members, and the data that moves between them.

import { admin } from "./api.js";
import { h, quiet, table, toned } from "./dom.js";
import { count, names, size, span } from "./format.js";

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

export async function nodes() {
  const [{ members, removed }, diagnosis, moves] = await Promise.all([
    admin("members"),
    admin("diagnosis"),
    admin("moves"),
  ]);
  const roster = members.map((member) => [
    `n${member.node}`,
    state(member),
    member.leader ? "leader" : member.voter ? "voter" : "learner",
    member.zone || "-",
    member.weight,
    member.partitions,
    `${member.clock_offset_ms} ms`,
    count(member.hints),
    member.client_address,
  ]);
  const load = diagnosis.nodes.map((report) => [
    `n${report.node}`,
    report.ready ? toned("ok", "yes") : toned("critical", "no"),
    count(report.operations),
    count(report.records_estimate),
    size(report.disk_bytes),
    report.disk_free_bytes ? size(report.disk_free_bytes) : "-",
    size(report.resident_bytes),
    span(report.uptime_ms),
    report.version,
  ]);
  return [
    h("h1", {}, "Nodes"),
    table(
      "Members",
      ["node", "state", "epoch log", "zone", "weight", "partitions", "clock", "hints", "clients"],
      roster,
    ),
    quiet(
      `Clock offsets and hints are those of n${diagnosis.node}.`,
      removed.length > 0 && ` Removed: ${names(removed)}.`,
    ),
    h("h2", {}, "Load"),
    table("Load", ["node", "serves", "in flight", "records", "on disk", "disk free", "memory", "up", "version"], load),
    h("h2", {}, "Moves"),
    ...progress(moves),
  ];
}
