// The backups page: the age of the last good backup, the schedules, and the restores that are running.

import { admin } from "./api.js";
import { h, quiet, table, toned } from "./dom.js";
import { count, moment, span } from "./format.js";

/** The time since `ms`, by the browser's clock. @param {string} ms */
const ago = (ms) => `${span(Math.max(0, Date.now() - Number(ms)))} ago`;

/** @param {string} ms */
const second = (ms) => moment(ms).slice(0, -4);

/** @param {CompletedBackup | undefined} last */
function latest(last) {
  if (!last) return h("p", {}, toned("warning", "This cluster knows of no backup."));
  const when = ` began ${ago(last.began_ms)}, at ${second(last.began_ms)} UTC.`;
  return h("p", {}, "The last good backup is ", h("code", {}, last.name), ". It", when);
}

/** @param {BackupSchedule} schedule */
function state({ last, failure, damage, overdue }) {
  if (failure) return toned("critical", "fails");
  if (overdue) return toned("critical", "overdue");
  if (damage) return toned("warning", "damaged");
  return last ? toned("ok", "ok") : toned("note", "no backup yet");
}

/** @param {BackupSchedule} schedule */
function retention({ timing, options }) {
  const rules = [
    timing.keep && `${timing.keep}`,
    options?.keep_hourly && `${options.keep_hourly} hourly`,
    options?.keep_daily && `${options.keep_daily} daily`,
    options?.keep_weekly && `${options.keep_weekly} weekly`,
    options?.keep_monthly && `${options.keep_monthly} monthly`,
  ];
  return rules.filter(Boolean).join(", ") || "all";
}

/** @param {BackupSchedule} schedule */
function keyspaces({ options }) {
  if (options?.keyspaces.length) return options.keyspaces.join(", ");
  return options?.except.length ? `all but ${options.except.join(", ")}` : "all";
}

/** @param {BackupSchedule} schedule */
function problems({ target, failure, damage }) {
  const cards = [];
  if (failure) cards.push(h("p", { class: "card critical" }, `The backup to ${target} has failed: ${failure}`));
  if (damage) cards.push(h("p", { class: "card warning" }, `Backups in ${target} are damaged: ${damage}`));
  return cards;
}

/** @param {BackupSchedule[]} all */
function schedules(all) {
  if (all.length === 0) return [quiet("There is no schedule. ", h("code", {}, "mks backup schedule"), " creates one.")];
  const rows = all.map((schedule) => [
    schedule.target,
    state(schedule),
    schedule.last ? ago(schedule.last.began_ms) : "-",
    Number(schedule.next_ms) <= Date.now() ? "now" : second(schedule.next_ms),
    span(schedule.timing.every_ms),
    retention(schedule),
    keyspaces(schedule),
  ]);
  const heads = ["target", "state", "last backup", "next (UTC)", "every", "keeps", "keyspaces"];
  return [table("Schedules", heads, rows), ...all.flatMap(problems)];
}

/** @param {RestoreStatus[]} all */
function restores(all) {
  if (all.length === 0) return [quiet("No restore is running.")];
  const rows = all.map(({ keyspace, backup, since_ms, done, total }) => [
    keyspace,
    backup,
    ago(since_ms),
    `${count(done)} of ${count(total)}`,
  ]);
  return [
    table("Restores", ["keyspace", "backup", "began", "objects"], rows),
    quiet("These keyspaces are closed to clients. If their restore was interrupted, run its command again."),
  ];
}

export async function backups() {
  const status = (await admin("status")).backups;
  return [
    h("h1", {}, "Backups"),
    latest(status?.last),
    h("h2", {}, "Schedules"),
    ...schedules(status?.schedules ?? []),
    h("h2", {}, "Restores"),
    ...restores(status?.restores ?? []),
  ];
}
