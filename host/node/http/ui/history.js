// The history page: the changes of the cluster's configuration, with their time and user.

import { admin } from "./api.js";
import { h, table } from "./dom.js";
import { moment } from "./format.js";

export async function history() {
  const { events } = await admin("epochs");
  const rows = events
    .toReversed()
    .map(({ epoch, at_ms, who, what, times }) => [
      h("span", { class: "wrap" }, what, times > 1 && ` (${times} times)`),
      at_ms === "0" ? "-" : h("span", { class: "moment" }, moment(at_ms).slice(0, -4)),
      who || "-",
      epoch,
    ]);
  return [h("h1", {}, "History"), table("Changes", ["what", "when (UTC)", "who", "epoch"], rows)];
}
