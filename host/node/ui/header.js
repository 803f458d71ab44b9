// The header: the cluster, the user, and the pages that the user may open.

import { admin, token } from "./api.js";
import { h, update } from "./dom.js";

/** Hex digits of the cluster's id that stand for a cluster without a name. */
const ID_DIGITS = 8;

const line = /** @type {HTMLElement} */ (document.querySelector("#identity"));

/** @param {AdminApi["identity"]} identity */
export const clusterName = ({ cluster, cluster_name }) => cluster_name || cluster.slice(0, ID_DIGITS) || "not formed";

/** Asks the node who the user is, and shows it in the header. */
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
  return identity;
}

export const forgetIdentity = () => line.replaceChildren();
