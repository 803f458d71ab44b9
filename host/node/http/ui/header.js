// The header: the cluster, the user, and a notice while the cluster is in trouble.

import { admin, token } from "./api.js";
import { h, toned, update } from "./dom.js";

/** Hex digits of the cluster's id that stand for a cluster without a name. */
const ID_DIGITS = 8;

const line = /** @type {HTMLElement} */ (document.querySelector("#identity"));
const notice = /** @type {HTMLElement} */ (document.querySelector("#outage"));

/** @param {AdminApi["identity"]} identity */
export const clusterName = ({ cluster, cluster_name }) => cluster_name || cluster.slice(0, ID_DIGITS) || "not formed";

/** @type {(identity: AdminApi["identity"]) => {tone: string, headline: string, detail: string} | null} */
function trouble({ partitions, ready, lost }) {
  const { whole: complete = 0, degraded = 0, unavailable = 0 } = partitions ?? {};
  const ofAll = `of ${complete + degraded + unavailable} partitions`;
  if (unavailable) {
    return { tone: "critical", headline: "Outage: requests fail.", detail: `${unavailable} ${ofAll} have no quorum.` };
  }
  if (lost.length > 0) return { tone: "critical", headline: "Data is lost.", detail: `It was in ${lost.join(", ")}.` };
  if (!ready) return { tone: "critical", headline: "This node is not ready.", detail: "Requests to it may fail." };
  if (degraded) return { tone: "warning", headline: "Degraded.", detail: `${degraded} ${ofAll} are short of a copy.` };
  return null;
}

/** @param {AdminApi["identity"]} identity */
function showTrouble(identity) {
  const found = trouble(identity);
  if (!found) return forgetTrouble();
  const link = identity.observes ? h("a", { href: "#health" }, "See Health.") : h("a", { href: "#ring" }, "See Ring.");
  const text = h(
    "p",
    { class: `card trouble ${found.tone}` },
    toned(found.tone, found.headline),
    ` ${found.detail} `,
    link,
  );
  update(notice, h("div", {}, text));
}

export const forgetTrouble = () => notice.replaceChildren();

/** Asks the node who the user is and how the cluster does, and shows both above the page. */
export async function identify() {
  const identity = await admin("identity");
  const { cluster, node, user, enforced } = identity;
  const parts = [
    h("span", { title: cluster }, "cluster ", h("b", {}, clusterName(identity)), ` via n${node}`),
    user
      ? h("span", {}, "user ", h("b", {}, user))
      : h("span", {}, enforced ? "not logged in" : "access control is off"),
    Boolean(token.get()) && h("button", { id: "logout", type: "button" }, "Log out"),
  ];
  update(line, h("p", {}, ...parts));
  showTrouble(identity);
  return identity;
}

export function forgetIdentity() {
  line.replaceChildren();
  forgetTrouble();
}
