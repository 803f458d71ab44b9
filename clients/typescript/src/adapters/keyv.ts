import "../bundles.js";

import { EventEmitter } from "node:events";
import { Client } from "../index.js";
import { clear } from "./clear.js";
import { held } from "./conditions.js";
import { checkAdapterOptions } from "./options.js";

export interface KeyvMksOptions {
  /** A client of a linearizable keyspace. Default: the keyspace `cache` at `MKS_ADDR`. */
  client?: Client | undefined;
}

/** A storage adapter for Keyv. It evicts nothing: a value stays until its TTL ends. */
export class KeyvMks extends EventEmitter {
  /** Keyv 5 sets this. Keyv 6 puts the namespace into the keys instead. */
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

  /** The quotes keep one namespace from being a prefix of another. */
  #key(key: string): string {
    return JSON.stringify(this.namespace ?? "") + key;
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

  /** Deletes all keys of the namespace. */
  async clear(): Promise<void> {
    await clear(this.#client, this.#key(""));
  }

  /** Closes the client, unless the caller has passed it. */
  async disconnect(): Promise<void> {
    if (this.#ownsClient) this.#client.close();
  }
}
