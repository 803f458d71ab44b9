// Keeps a Y.Doc in sync with one key of my-key-store. It needs only `fetch`.
//
// A Yjs update may be applied twice. So every request can be repeated on any node, without a request id.

import * as Y from "yjs";

const REQUEST_TIMEOUT_MS = 10_000;
const PAUSE_MS_MAX = 2_000;
/** A watch can be late, or its connection can die unnoticed. So the provider also syncs at this interval. */
const SYNC_INTERVAL_MS = 10_000;
/** The most clients in a state vector, so that the URL stays below the 8 KB that proxies allow. */
const VECTOR_CLIENTS_MAX = 200;

/**
 * @typedef {object} Options
 * @property {string[]} nodes HTTP addresses, such as `http://127.0.0.1:7413`. The provider begins with the first.
 * @property {string} keyspace A keyspace with the data type `yjs`.
 * @property {string} key The name of the document.
 * @property {Record<string, string>} [headers] Sent with each request, such as `Authorization`.
 * @property {(error: Error) => void} [onError] Gets each refusal, and each failure of a node.
 */

/** A node's answer that another node would give too, such as `FORBIDDEN`. */
export class Refusal extends Error {
  /** @param {string} reason @param {string} message */
  constructor(reason, message) {
    super(`${message} [${reason}]`);
    this.reason = reason;
  }
}

export class MksProvider {
  #doc;
  #options;
  #timer;
  /** The index of the node in use. */
  #node = 0;
  /** @type {Uint8Array[]} Local updates that no node has acknowledged. */
  #unsent = [];
  /** @type {Set<AbortController>} */
  #requests = new Set();
  /** @type {AbortController | undefined} */
  #watchRequest;
  #isDestroyed = false;

  /** @param {Y.Doc} doc @param {Options} options */
  constructor(doc, options) {
    if (options.nodes.length === 0 || !options.nodes.every((node) => /^https?:\/\//.test(node))) {
      throw new TypeError("`nodes` must be a list of URLs, such as http://127.0.0.1:7413");
    }
    this.#doc = doc;
    this.#options = { onError: console.warn, ...options };
    if (doc.store.clients.size > 0) this.#unsent.push(Y.encodeStateAsUpdate(doc));
    doc.on("update", this.#onUpdate);
    this.#timer = setInterval(() => inBackground(this.sync()), SYNC_INTERVAL_MS);
    inBackground(this.sync());
    inBackground(this.#watch());
  }

  /**
   * Resolves when the store has all local edits so far, and the document has all that the store had acknowledged.
   * Waits while no node has a quorum. Rejects with a `Refusal`; the edits then stay queued.
   */
  async sync() {
    await Promise.all([this.#send(), this.#receive()]);
  }

  /** Ends all requests. Await `sync` first, or the last edits may not be stored. */
  destroy() {
    this.#isDestroyed = true;
    this.#doc.off("update", this.#onUpdate);
    clearInterval(this.#timer);
    for (const request of this.#requests) request.abort();
  }

  /** @param {Uint8Array} update @param {unknown} origin */
  #onUpdate = (update, origin) => {
    if (origin === this) return;
    this.#unsent.push(update);
    inBackground(this.#send());
  };

  /** Sends all queued updates as one, because each operation rewrites the whole document. */
  #send = coalesced(async () => {
    const count = this.#unsent.length;
    if (count === 0) return;
    const body = new Uint8Array(Y.mergeUpdates(this.#unsent));
    await this.#request(`apply/${encodeURIComponent(this.#options.key)}`, { method: "POST", body }, bytesOf);
    this.#unsent.splice(0, count);
  });

  #receive = coalesced(async () => {
    const path = `view/${encodeURIComponent(this.#options.key)}?question=since%20${stateVector(this.#doc)}`;
    const update = await this.#request(path, {}, bytesOf);
    try {
      if (update) Y.applyUpdate(this.#doc, update, this);
    } catch (cause) {
      this.#options.onError(new Error("applying an update failed, in Yjs or in an observer", { cause }));
      throw cause;
    }
  });

  /** Fetches the missing edits after each event of a watch, including its first. So the watch needs no token. */
  #watch() {
    const path = `watch?show=keys&key=${encodeURIComponent(this.#options.key)}`;
    return this.#request(path, {}, async (response, request, stopTimeout) => {
      stopTimeout();
      this.#watchRequest = request;
      const events = response.body?.getReader();
      while (events && !(await events.read()).done) inBackground(this.#receive());
      throw new Error("the watch has ended");
    });
  }

  /**
   * Sends a request to one node after the other, until `read` succeeds or a node refuses.
   * @template T
   * @param {string} path
   * @param {RequestInit} init
   * @param {(response: Response, request: AbortController, stopTimeout: () => void) => Promise<T>} read
   * @returns {Promise<T | undefined>} Nothing if the document does not exist.
   */
  async #request(path, init, read) {
    const { nodes, keyspace, headers } = this.#options;
    for (let attempt = 0; !this.#isDestroyed; attempt++) {
      const node = this.#node;
      const url = `${nodes[node].replace(/\/$/, "")}/v1/keyspaces/${encodeURIComponent(keyspace)}/${path}`;
      const request = new AbortController();
      const timeout = setTimeout(() => request.abort(new Error("no answer in time")), REQUEST_TIMEOUT_MS);
      this.#requests.add(request);
      try {
        const response = await fetch(url, { ...init, headers, signal: request.signal });
        if (!response.ok) throw await errorOf(response);
        return await read(response, request, () => clearTimeout(timeout));
      } catch (error) {
        if (this.#isDestroyed) break;
        if (error instanceof Refusal) {
          if (error.reason === "NOT_FOUND") return undefined;
          this.#options.onError(error);
          throw error;
        }
        this.#leave(node, error);
      } finally {
        clearTimeout(timeout);
        this.#requests.delete(request);
      }
      await new Promise((wake) => setTimeout(wake, Math.random() * Math.min(50 * 2 ** attempt, PAUSE_MS_MAX)));
    }
    throw new Error("the provider is destroyed");
  }

  /**
   * Moves to the next node, unless another request has done so.
   * @param {number} node @param {unknown} cause
   */
  #leave(node, cause) {
    if (node !== this.#node) return;
    const { nodes, onError } = this.#options;
    this.#node = (node + 1) % nodes.length;
    this.#watchRequest?.abort();
    onError(new Error(`${nodes[node]} failed (${cause}); trying ${nodes[this.#node]}`, { cause }));
  }
}

/**
 * Returns a function that runs `task` after its current run. All calls during one run share the next run.
 * @param {() => Promise<void>} task
 */
function coalesced(task) {
  let last = Promise.resolve();
  let isQueued = false;
  const run = () => {
    isQueued = false;
    return task();
  };
  return () => {
    if (!isQueued) last = last.then(run, run);
    isQueued = true;
    return last;
  };
}

/** @param {Promise<unknown>} work Its failure has already gone to `onError`. */
function inBackground(work) {
  work.catch(() => {});
}

/**
 * Returns the percent-encoded state vector of the clients with the most edits. A node sends the others' edits again.
 * @param {Y.Doc} doc
 */
function stateVector(doc) {
  const clocks = [...Y.decodeStateVector(Y.encodeStateVector(doc))].sort(([, a], [, b]) => b - a);
  const vector = Y.encodeStateVector(new Map(clocks.slice(0, VECTOR_CLIENTS_MAX)));
  return Array.from(vector, (byte) => `%${byte.toString(16).padStart(2, "0")}`).join("");
}

/** @param {Response} response */
async function bytesOf(response) {
  return new Uint8Array(await response.arrayBuffer());
}

/** @param {Response} response */
async function errorOf(response) {
  // A proxy's error is not JSON.
  const body = await response.json().catch(() => undefined);
  const { reason = `HTTP ${response.status}`, message = response.statusText } = body?.error ?? {};
  const isTransient = response.status >= 500 || [408, 429].includes(response.status) || reason === "OUTCOME_UNKNOWN";
  return isTransient ? new Error(`${message} [${reason}]`) : new Refusal(reason, message);
}
