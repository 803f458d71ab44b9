// Requests to the node that served this page.

const TOKEN = "mks-token";
const TIMEOUT_MS = 15000;

/** An error response from the node. */
export class ApiError extends Error {
  /** @param {{reason: string, message: string}} error */
  constructor({ reason, message }) {
    super(message);
    this.reason = reason;
  }
}

/** The token lasts as long as the tab. It is not in a cookie, so other sites can't make the browser send it. */
export const token = {
  get: () => sessionStorage.getItem(TOKEN),
  set: (/** @type {string} */ value) => sessionStorage.setItem(TOKEN, value),
  clear: () => sessionStorage.removeItem(TOKEN),
};

/**
 * @param {string} path below /v1/
 * @param {RequestInit} [init]
 */
export async function request(path, init) {
  const bearer = token.get();
  const headers = { "x-requested-with": "dashboard", ...(bearer && { authorization: `Bearer ${bearer}` }) };
  const response = await fetch(`../v1/${path}`, { headers, signal: AbortSignal.timeout(TIMEOUT_MS), ...init });
  if (response.ok) return response;
  // A proxy's error page is not JSON.
  const body = await response.json().catch(() => null);
  throw new ApiError(body?.error ?? { reason: "HTTP", message: `the answer has the status ${response.status}` });
}

/**
 * Whether the node itself sent this error. A proxy answers with its own error page for a node that is down.
 * @param {unknown} error
 * @returns {error is ApiError}
 */
export function isFromNode(error) {
  return error instanceof ApiError && error.reason !== "HTTP";
}

/**
 * Whether the node answers a request that needs no other node.
 * @param {number} timeoutMs
 */
export function answers(timeoutMs) {
  return request("admin/identity", { signal: AbortSignal.timeout(timeoutMs) }).then(() => true, isFromNode);
}

/**
 * @template {keyof AdminApi} Name
 * @param {Name} name
 * @returns {Promise<AdminApi[Name]>}
 */
export async function admin(name, query = "") {
  return (await request(`admin/${name}${query}`)).json();
}

/** @returns {Promise<Regions>} */
export async function regions() {
  return (await request("regions")).json();
}
