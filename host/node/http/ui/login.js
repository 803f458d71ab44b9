// The login, for clusters with access control. A browser with a client certificate never sees it.

import { request, token } from "./api.js";
import { field, h, quiet } from "./dom.js";

export function login() {
  const user = field("User", { name: "user", autocomplete: "username", required: true });
  const secret = { type: "password", required: true };
  const password = field("Password", { ...secret, name: "password", autocomplete: "current-password" });
  const apiToken = field("API token", { ...secret, name: "token", autocomplete: "off" });
  return [
    h("h1", {}, "Log in"),
    h("form", {}, user, password, h("button", {}, "Log in")),
    h("form", {}, apiToken, h("button", {}, "Use the token")),
    quiet("An administrator sets a password with ", h("code", {}, "mks user alter NAME --password"), "."),
  ];
}

/** @param {Record<string, string>} fields of one of the two forms */
export async function logIn(fields) {
  // Removes characters that a header can't contain. The node validates the rest of the token.
  if (fields.token !== undefined) return token.set(fields.token.replace(/[^!-~]/g, ""));
  const body = JSON.stringify({ user: fields.user?.trim(), password: fields.password });
  token.set((await (await request("login", { method: "POST", body })).json()).token);
}

/** Ends a login. An API token stays valid, because programs may use it too. */
export async function logOut() {
  if (token.get()?.startsWith("mks1.")) await request("logout", { method: "POST" });
}
