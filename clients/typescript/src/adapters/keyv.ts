import "../bundles.js";

import { EventEmitter } from "node:events";
import { Client } from "../index.js";
import { clear } from "./clear.js";
import { held } from "./conditions.js";
import { fitted } from "./keys.js";
import { checkAdapterOptions } from "./options.js";

export interface KeyvMksOptions {
  /** A client of a linearizable keyspace. Default: the keyspace `cache` at `MKS_ADDR`. */
  client?: Client | undefined;
}

/** One write after the other, because a key may occur twice. */
async function inTurn<Item>(items: Item[], write: (item: Item) => Promise<boolean>): Promise<boolean[]> {
  const results = [];
  for (const item of items) results.push(await write(item));
  return results;
}

/** A storage adapter for one Keyv. It evicts nothing: a value stays until its TTL ends. */
export class KeyvMks extends EventEmitter {
  /** Keyv sets this. */
  namespace?: string | undefined;
  /** Keyv 5 expects this property. */
  readonly opts = { url: "" };
  readonly #client: Client;
  readonly #ownsClient: boolean;

  constructor(options: KeyvMksOptions = {}) {
    super();
    checkAdapterOptions(options, {});
    const { client } = options;
    this.#client = client ?? new Client(undefined, { keyspace: "cache" });
    this.#ownsClient = client === undefined;
  }

  /**
   * Keyv 6 reads this first. It tells its namespace only to an adapter with all methods for several keys. Otherwise it
   * puts the namespace into the keys, where a cache without one would clear them. Keyv 5 must not see these methods,
   * because it expects other results of them.
   */
  get capabilities(): { expires: false } {
    Object.assign(this, {
      hasMany: (keys: string[]) => Promise.all(keys.map((key) => this.has(key))),
      setMany: (entries: { key: string; value: string; ttl?: number }[]) =>
        inTurn(entries, ({ key, value, ttl }) => this.set(key, value, ttl)),
      deleteMany: (keys: string[]) => inTurn(keys, (key) => this.delete(key)),
    });
    return { expires: false };
  }

  /** Each Keyv subscribes to errors, and then sets the namespace. A second one would move the first into its own. */
  override on(event: string | symbol, listener: Parameters<EventEmitter["on"]>[1]): this {
    if (event === "error" && this.listenerCount(event) > 0) {
      throw new TypeError("a KeyvMks serves one Keyv: create one for each, and listen for errors on the Keyv");
    }
    return super.on(event, listener);
  }

  /** The quotes keep one namespace from being a prefix of another. */
  #key(key: string): string {
    return fitted(JSON.stringify(this.namespace ?? "") + key);
  }

  /** Returns the text that Keyv has stored, although its interface names the type of the value. */
  async get<Value>(key: string): Promise<Value | undefined> {
    return (await this.#client.get(this.#key(key))).text as Value | undefined;
  }

  async getMany<Value>(keys: string[]): Promise<(Value | undefined)[]> {
    const entries = await this.#client.getMany(keys.map((key) => this.#key(key)));
    return entries.map((entry) => entry.text as Value | undefined);
  }

  async has(key: string): Promise<boolean> {
    return (await this.#client.get(this.#key(key))).exists;
  }

  /** A `ttlMs` of zero means that the value never expires. */
  async set(key: string, value: string, ttlMs?: number): Promise<boolean> {
    if (ttlMs && ttlMs < 0) await this.delete(key);
    else await this.#client.put(this.#key(key), value, { ttlMs: ttlMs || Infinity });
    return true;
  }

  async delete(key: string): Promise<boolean> {
    return held(this.#client.delete(this.#key(key), { ifPresent: true }));
  }

  async *iterator<Value>(): AsyncGenerator<[string, Awaited<Value>], void> {
    const prefix = this.#key("");
    for await (const entry of this.#client.scan({ prefix })) {
      yield [entry.key.toString().slice(prefix.length), entry.text as Awaited<Value>];
    }
  }

  /** Deletes all keys of the namespace. Having none counts as a namespace of its own. */
  async clear(): Promise<void> {
    await clear(this.#client, this.#key(""));
  }

  /** Closes the client, unless the caller has passed it. */
  async disconnect(): Promise<void> {
    if (this.#ownsClient) this.#client.close();
  }
}
