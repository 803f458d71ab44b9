import "../bundles.js";

import { must } from "../arguments.js";
import { Client } from "../index.js";
import { clear } from "./clear.js";
import { held } from "./conditions.js";
import { checkAdapterOptions } from "./options.js";

/** Enough for the failure of a node. Every request of the application waits for it while the cluster is down. */
const TIMEOUT_MS = 5_000;

export interface MksRateLimitStoreOptions {
  /** A client of a linearizable keyspace of the type `pn-counter`. Default: the keyspace `limits` at `MKS_ADDR`. */
  client?: Client | undefined;
  /** Begins each key. Limiters with the same prefix share their counters. Default: `rl:WINDOW_MS:LIMIT:`. */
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

/** A store for express-rate-limit. A window begins with its first hit. */
export class MksRateLimitStore {
  readonly #prefix: string | undefined;
  readonly #client: Client;
  readonly #ownsClient: boolean;
  /** For each key with a write in flight, the hits that have come since. */
  readonly #waiting = new Map<string, WaitingHit[]>();
  #windowMs = 60_000;
  /** Empty if a function gives each request its limit. */
  #limit = "";

  constructor(options: MksRateLimitStoreOptions = {}) {
    checkAdapterOptions(options, { prefix: must("a string", (value) => typeof value === "string") });
    const { client, prefix } = options;
    this.#prefix = prefix;
    this.#client = client ?? new Client(undefined, { keyspace: "limits", timeoutMs: TIMEOUT_MS });
    this.#ownsClient = client === undefined;
  }

  /** If two limiters shared a counter, the shorter window would end the longer one. */
  get prefix(): string {
    return this.#prefix ?? `rl:${this.#windowMs}:${this.#limit}:`;
  }

  init({ windowMs, limit }: { windowMs: number; limit?: unknown }): void {
    this.#windowMs = windowMs;
    this.#limit = typeof limit === "number" ? `${limit}` : "";
  }

  async get(key: string): Promise<RateLimitInfo | undefined> {
    const { count, expires } = await this.#client.counter(this.prefix + key).hits();
    return expires && { totalHits: count, resetTime: expires };
  }

  increment(key: string): Promise<RateLimitInfo> {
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
        const { count, expires } = await this.#client.counter(this.prefix + key).hit(this.#windowMs, hits.length);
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
    const counter = this.#client.counter(this.prefix + key);
    const inWindow = { keepTtl: true, ifPresent: true };
    await held(counter.addAndGet(-1, inWindow).then((count) => (count < 0 ? counter.add(1, inWindow) : undefined)));
  }

  async resetKey(key: string): Promise<void> {
    await this.#client.delete(this.prefix + key);
  }

  /** Deletes all keys with the prefix. */
  async resetAll(): Promise<void> {
    await clear(this.#client, this.prefix);
  }

  /** Closes the client, unless the caller has passed it. */
  shutdown(): void {
    if (this.#ownsClient) this.#client.close();
  }
}
