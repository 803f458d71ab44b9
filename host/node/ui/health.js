// The health page: the problems that the nodes report, and the commands that fix them.

import { admin } from "./api.js";
import { h, quiet, toned } from "./dom.js";
import { names } from "./format.js";

/** @param {Finding} finding */
const toneOf = ({ warning }) => warning.severity.replace("SEVERITY_", "").toLowerCase();

/** @param {Finding} finding */
function card(finding) {
  const { code, text, command, machine, steps } = finding.warning;
  const copy = h("button", { type: "button", "aria-label": `Copy the command for ${code}` }, "Copy");
  return h(
    "section",
    { class: `card ${toneOf(finding)}`, "aria-label": code },
    quiet(
      toned(toneOf(finding), `${toneOf(finding).toUpperCase()} ${code}`),
      ` reported by ${names(finding.reporters)}`,
    ),
    h("p", {}, text.replace(`${code}: `, "")),
    quiet(machine === "0" ? "Run:" : `Run on the machine of n${machine}:`),
    h("p", { class: "command" }, h("code", {}, command), copy),
    steps.length > 0 && h("ol", {}, ...steps.map((step) => h("li", {}, step))),
  );
}

export async function health() {
  const { summary, findings, node } = await admin("diagnosis");
  const worst = findings.map(toneOf).find((tone) => tone !== "note") ?? "ok";
  return [
    h("h1", { class: `tone ${worst}`, "aria-live": "polite" }, summary),
    h("div", {}, ...findings.map(card)),
    quiet(`n${node} asks all nodes every second. `, h("code", {}, "mks doctor"), " shows the same in a terminal."),
  ];
}
