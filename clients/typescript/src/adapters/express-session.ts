import "../bundles.js";

import { type SessionData, Store } from "express-session";
import { Client, type Entry, type PutOptions } from "../index.js";
import { TTL } from "../options.js";
import { deleteAll } from "./clear.js";
import { held } from "./conditions.js";
import { fitted } from "./keys.js";
import { checkAdapterOptions } from "./options.js";

type Callback<T> = (error: unknown, result?: T) => void;

export interface MksStoreOptions {
  /** A client of a linearizable keyspace. Default: the keyspace `sessions` at `MKS_ADDR`. */
  client?: Client | undefined;
  /** The lifetime of a session whose cookie has no expiry. Each request renews it. Default: one day. */
  ttlMs?: number | undefined;
}

const DAY_MS = 86_400_000;

function report<T>(work: () => Promise<T>, callback: Callback<T> | undefined): void {
  // Outside the promise, an error of the callback is an uncaught exception, as with any other callback.
  work().then(
    (result) => callback && process.nextTick(callback, null, result),
    (error) => callback && process.nextTick(callback, error),
  );
}

/** Undefined for a value of another program, such as a session of Django. Ours have a TTL and a cookie object. */
function sessionIn(entry: Entry): SessionData | undefined {
  try {
    const value = JSON.parse(entry.text ?? "");
    return entry.expires && value.cookie?.constructor === Object ? value : undefined;
  } catch {
    return undefined;
  }
}

/** A store for express-session. A request that saves its session after a logout does not bring it back. */
export class MksStore extends Store {
  readonly #client: Client;
  readonly #ttlMs: number;
  /** The session objects that have been in the store. */
  readonly #stored = new WeakSet<object>();

  constructor(options: MksStoreOptions = {}) {
    super();
    checkAdapterOptions(options, TTL);
    this.#client = options.client ?? new Client(undefined, { keyspace: "sessions" });
    this.#ttlMs = options.ttlMs ?? DAY_MS;
  }

  #lifetimeMs({ cookie }: SessionData): number {
    return cookie?.expires ? new Date(cookie.expires).getTime() - Date.now() : this.#ttlMs;
  }

  /** express-session calls this with each session that `get` has found. */
  override createSession(...found: Parameters<Store["createSession"]>): ReturnType<Store["createSession"]> {
    const session = super.createSession(...found);
    this.#stored.add(session);
    return session;
  }

  override get(id: string, callback: Callback<SessionData | null>): void {
    report(async () => {
      const entry = await this.#client.get(fitted(id));
      if (!entry.exists) return null;
      const session = JSON.parse(entry.text);
      // `touch` renews only the TTL, so the stored time may have passed.
      if (session.cookie?.expires) session.cookie.expires = entry.expires?.toISOString();
      this.#stored.add(session);
      return session;
    }, callback);
  }

  override set(id: string, session: SessionData, callback?: Callback<void>): void {
    report(async () => {
      const ttlMs = this.#lifetimeMs(session);
      if (ttlMs <= 0) return void (await this.#client.delete(fitted(id)));
      const put = (condition: PutOptions) =>
        held(this.#client.put(fitted(id), JSON.stringify(session), { ttlMs, ...condition }));
      // With a condition, even the first save tells if the keyspace is not linearizable.
      if (this.#stored.has(session) || !(await put({ ifAbsent: true }))) await put({ ifPresent: true });
      this.#stored.add(session);
    }, callback);
  }

  override touch(id: string, session: SessionData, callback?: Callback<void>): void {
    report(async () => {
      const ttlMs = this.#lifetimeMs(session);
      await (ttlMs > 0 ? this.#client.touch(fitted(id), { ttlMs }) : this.#client.delete(fitted(id)));
    }, callback);
  }

  override destroy(id: string, callback?: Callback<void>): void {
    report(async () => void (await this.#client.delete(fitted(id))), callback);
  }

  async *#entries(): AsyncGenerator<Entry> {
    for await (const entry of this.#client.scan()) if (sessionIn(entry)) yield entry;
  }

  override all(callback: Callback<SessionData[]>): void {
    report(async () => (await this.#client.scan().toArray()).flatMap((entry) => sessionIn(entry) || []), callback);
  }

  override length(callback: Callback<number>): void {
    report(async () => {
      let count = 0;
      for await (const _ of this.#entries()) count++;
      return count;
    }, callback);
  }

  /** Deletes all sessions of Express in the keyspace. */
  override clear(callback?: Callback<void>): void {
    report(() => deleteAll(this.#client, this.#entries()), callback);
  }
}
