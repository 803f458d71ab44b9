import "../bundles.js";

import { must } from "../arguments.js";
import { Client } from "../index.js";
import { clear } from "./clear.js";
import { held } from "./conditions.js";
import { fitted } from "./keys.js";
import { checkAdapterOptions } from "./options.js";

/** Enough for the failure of a node. Every request of the application waits for it while the cluster is down. */
const TIMEOUT_MS = 5_000;

export interface MksRateLimitStoreOptions {
  /** A client of a linearizable keyspace of the type `pn-counter`. Default: the keyspace `limits` at `MKS_ADDR`. */
  client?: Client | undefined;
  /**
   * Names the limiter. Limiters with the same prefix share their counters, in all processes. Default: its window, its
   * limit, and its place among the limiters of the process that have the same two.
   */
  prefix?: string | undefined;
}

interface RateLimitInfo {
  totalHits: number;
  resetTime: Date | undefined;
}

interface WaitingHit {
  resolve(info: RateLimitInfo): void;
  reject(error: unknown): void;
}

/** The limiters of this process that have one window and limit, and no prefix. */
interface Peers {
  created: number;
  open: Set<MksRateLimitStore>;
  hasCounted: boolean;
}

/**
 * A store learns nothing of its route. But all processes of a program create their limiters in the same order as they
 * start, so the place in that order names a limiter.
 */
const peersBySettings = new Map<string, Peers>();

/** A store for express-rate-limit. A window begins with its first hit. */
export class MksRateLimitStore {
  readonly #prefix: string | undefined;
  readonly #client: Client;
  readonly #ownsClient: boolean;
  /** For each key with a write in flight, the hits that have come since. */
  readonly #waiting = new Map<string, WaitingHit[]>();
  #windowMs = 60_000;
  /** The window and the limit. The limit is empty if a function gives each request its own. */
  #settings = "60000:";
  #peers: Peers | undefined;
  /** Undefined if the limiter was created so late that its place may depend on the requests. */
  #place: number | undefined = 1;

  constructor(options: MksRateLimitStoreOptions = {}) {
    checkAdapterOptions(options, { prefix: must("a string", (value) => typeof value === "string") });
    const { client, prefix } = options;
    this.#prefix = prefix;
    this.#client = client ?? new Client(undefined, { keyspace: "limits", timeoutMs: TIMEOUT_MS });
    this.#ownsClient = client === undefined;
  }

  /** express-rate-limit tells limiters apart by this. */
  get prefix(): string {
    return this.#prefix ?? `${this.#settings}:${this.#place}`;
  }

  /** The quotes keep one prefix from being the beginning of another, or of a key of another program. */
  #key(key: string): string {
    // `init` can't refuse, because express-rate-limit only logs its errors.
    if (this.#place === undefined) {
      throw new TypeError(
        "this limiter was created after another with the same window and limit had counted a request, so other " +
          "processes can't tell which one it is: create it at the start, or name it: new MksRateLimitStore({ prefix })",
      );
    }
    return fitted(`rl:${JSON.stringify(this.prefix)}${key}`);
  }

  init({ windowMs, limit }: { windowMs: number; limit?: unknown }): void {
    this.#windowMs = windowMs;
    if (this.#prefix !== undefined) return;
    this.#leavePeers();
    this.#settings = `${windowMs}:${typeof limit === "number" ? limit : ""}`;
    const peers = peersBySettings.get(this.#settings) ?? { created: 0, open: new Set(), hasCounted: false };
    peersBySettings.set(this.#settings, peers);
    this.#peers = peers;
    this.#place = peers.hasCounted ? undefined : ++peers.created;
    if (this.#place !== undefined) peers.open.add(this);
  }

  /** After the last of them has left, the places begin again, as in a new process. */
  #leavePeers(): void {
    if (this.#peers?.open.delete(this) && this.#peers.open.size === 0) peersBySettings.delete(this.#settings);
  }

  async get(key: string): Promise<RateLimitInfo | undefined> {
    const { count, expires } = await this.#client.counter(this.#key(key)).hits();
    return expires && { totalHits: count, resetTime: expires };
  }

  increment(key: string): Promise<RateLimitInfo> {
    if (this.#peers) this.#peers.hasCounted = true;
    return new Promise((resolve, reject) => {
      const waiting = this.#waiting.get(key);
      if (waiting) waiting.push({ resolve, reject });
      else void this.#countAll(key, [{ resolve, reject }]);
    });
  }

  /** Counts all waiting hits in one write. A key remembers only 256 writes for retries, and a burst has more hits. */
  async #countAll(key: string, waiting: WaitingHit[]): Promise<void> {
    this.#waiting.set(key, waiting);
    while (waiting.length > 0) {
      const hits = waiting.splice(0);
      try {
        const { count, expires } = await this.#client.counter(this.#key(key)).hit(this.#windowMs, hits.length);
        let totalHits = count - hits.length;
        for (const hit of hits) hit.resolve({ totalHits: ++totalHits, resetTime: expires });
      } catch (error) {
        for (const hit of hits) hit.reject(error);
      }
    }
    this.#waiting.delete(key);
  }

  /** Takes a hit back. If its window was replaced meanwhile, the new one must not start below zero. */
  async decrement(key: string): Promise<void> {
    const counter = this.#client.counter(this.#key(key));
    const inWindow = { keepTtl: true, ifPresent: true };
    await held(counter.addAndGet(-1, inWindow).then((count) => (count < 0 ? counter.add(1, inWindow) : undefined)));
  }

  async resetKey(key: string): Promise<void> {
    await this.#client.delete(this.#key(key));
  }

  /** Deletes the counters of this limiter. */
  async resetAll(): Promise<void> {
    await clear(this.#client, this.#key(""));
  }

  /** Closes the client, unless the caller has passed it. */
  shutdown(): void {
    this.#leavePeers();
    if (this.#ownsClient) this.#client.close();
  }
}
