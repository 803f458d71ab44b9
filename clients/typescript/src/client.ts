// The public calls. Each checks its arguments, and leaves the work to a module of `requests`.

import { type Checks, check, checkOptions, type Data, type Key, toBytes, toKey, toList } from "./arguments.js";
import { type Applied, type Entry, type PresentEntry, type Written, writtenOf } from "./entries.js";
import type { MksError } from "./errors.js";
import type * as kv from "./generated/mks/v1/kv.js";
import { CALL, type CallOptions, REQUEST_DEFAULTS, type RequestDefaults, WRITE, type WriteOptions } from "./options.js";
import * as batches from "./requests/batches.js";
import type { Cursor } from "./requests/cursor.js";
import { Counter, HyperLogLog, JsonDocument, LwwMap, Maximum, OrSet, Stock } from "./requests/data-types.js";
import { GET_MANY, type GetManyOptions, getMany } from "./requests/get-many.js";
import * as keys from "./requests/keys.js";
import * as keyspaces from "./requests/keyspaces.js";
import { Kinds } from "./requests/kinds.js";
import * as listings from "./requests/listings.js";
import { acquire, holding, LOCK, type Lock, type LockOptions } from "./requests/lock.js";
import { type OperationOptions, TypedValue } from "./requests/operations.js";
import { type Scope, withSignal } from "./requests/scope.js";
import { type Committed, getConsistent, type TransactItem, transact } from "./requests/transact.js";
import { type Transaction, transaction } from "./requests/transaction.js";
import { UPDATE, type UpdateOptions, type Updater, Updates } from "./requests/update.js";
import { Nodes } from "./transport/nodes.js";
import { CONNECTION, type ConnectionOptions, Settings } from "./transport/settings.js";
import { Semaphore } from "./waiting.js";

const TIMEOUT = 20_000;
/** Further requests wait in the client. In the queue of a node, they would time out with an unknown outcome. */
const RUNNING_MAX = 512;
const NEW_SESSION = Buffer.of(1);

export interface ClientOptions extends ConnectionOptions, RequestDefaults {
  /** The keyspace of all keys. Default: `default`. */
  keyspace?: string | undefined;
}

const CLIENT: Checks<ClientOptions> = { keyspace: check.name, ...CONNECTION, ...REQUEST_DEFAULTS };

/** What a client shares with those that are derived from it. Only this module can pass it to the constructor. */
class Shared {
  constructor(
    readonly scope: Scope,
    readonly updates = new Updates(),
  ) {}
}

/** A client of a cluster. It connects on first use. One client serves any number of concurrent requests. */
export class Client {
  readonly #scope: Scope;
  readonly #updates: Updates;
  readonly #isDerived: boolean;

  /**
   * @param addresses `HOST:PORT` of one or more nodes, as an array or separated by commas. Without them, the client
   * reads the variables `MKS_ADDR`, `MKS_CA`, `MKS_CERTS` and `MKS_TOKEN`, as `mks` does.
   */
  constructor(addresses?: string | readonly string[], options?: ClientOptions);
  constructor(from?: string | readonly string[] | Shared, options: ClientOptions = {}) {
    const shared = from instanceof Shared ? from : new Shared(newScope(from, options));
    this.#scope = shared.scope;
    this.#updates = shared.updates;
    this.#isDerived = shared === from;
  }

  /** Closes the connections for all clients that share them. Running calls fail, and held locks are lost. */
  close(): void {
    this.#scope.nodes.close();
  }

  /** Closes the connections, unless this client comes from `keyspace`, `options` or `session`. */
  [Symbol.dispose](): void {
    if (!this.#isDerived) this.close();
  }

  /** The address of the node that gets the next request whose owners are not known. */
  get address(): string {
    return this.#scope.nodes.best.address;
  }

  /** The region that the client stays in. Undefined if the cluster has none, or the client has not learned it yet. */
  get region(): string | undefined {
    return this.#scope.nodes.discovery.home.name || undefined;
  }

  /** The token with which another client can continue this session. Undefined if this client has no session. */
  get sessionToken(): Buffer | undefined {
    return this.#scope.session?.token;
  }

  /** Returns a client for another keyspace, which shares the connections. */
  keyspace(name: string): Client {
    check.name(name, "the name of a keyspace");
    return this.#with({ keyspace: name });
  }

  /** Returns a client with other quorums, retries or another timeout, which shares the connections. */
  options(options: RequestDefaults): Client {
    checkOptions(options, REQUEST_DEFAULTS);
    return this.#with(Object.fromEntries(Object.entries(options).filter(([, value]) => value !== undefined)));
  }

  /**
   * Returns a client with read-your-writes and monotonic reads. Its requests run one after the other.
   * It continues the session of `token`, or starts a new one.
   */
  session(token: Uint8Array = NEW_SESSION): Client {
    check.bytes(token, "the token of a session");
    const session = { token: Buffer.from(token.length > 0 ? token : NEW_SESSION) };
    return this.#with({ session, turns: new Semaphore(1) });
  }

  /** Reads a key. If it is absent, the entry's `exists` is false and its `value` is undefined. */
  async get(key: Key, options: CallOptions = {}): Promise<Entry> {
    return keys.get(this.#scopeFor(options, CALL), this.#key(key));
  }

  /** Stores a value. Throws `ConditionFailed` if a condition does not hold. */
  async put(key: Key, value: Data, options: keys.PutOptions = {}): Promise<Written> {
    const scope = this.#scopeFor(options, keys.PUT);
    return writtenOf(await keys.put(scope, this.#key(key), toBytes(value, "a value"), options));
  }

  /** Deletes a value. An absent key is not an error. */
  async delete(key: Key, options: keys.DeleteOptions = {}): Promise<Written> {
    return writtenOf(await keys.remove(this.#scopeFor(options, keys.DELETE), this.#key(key), options));
  }

  /** Gives a value a new lifetime, by default that of the keyspace. Returns false if the key is absent. */
  async touch(key: Key, options: keys.TouchOptions = {}): Promise<boolean> {
    return keys.touch(this.#scopeFor(options, keys.TOUCH), this.#key(key), options);
  }

  /**
   * Replaces a value by `change(value)`, and loses no concurrent write.
   *
   * In a linearizable keyspace, `change` is called again if another client was faster. In a causal keyspace, a
   * concurrent write becomes a sibling. Other keyspaces throw `Invalid`. Only `keepTtl` keeps the old lifetime.
   */
  async update(key: Key, change: Updater, options: UpdateOptions = {}): Promise<Written> {
    check.function(change, "the change");
    return writtenOf(await this.#updates.run(this.#scopeFor(options, UPDATE), this.#key(key), change, options));
  }

  /**
   * Runs a transaction on up to 100 different keys of linearizable keyspaces. All writes take effect at one instant, at
   * which all conditions hold, or none does. The error of a refused item has its position as `item`.
   *
   * With the `requestId` of an error, pass the same items in the same order.
   */
  async transact(items: Iterable<TransactItem>, options: WriteOptions = {}): Promise<Committed> {
    return transact(this.#scopeFor(options, WRITE), toList(items, "the items"), options);
  }

  /**
   * Runs `work` as a transaction on up to 100 keys of linearizable keyspaces, and returns its result.
   *
   * Its writes take effect at one instant, at which all keys that it read are unchanged. If one has changed, `work`
   * runs again, so it must have no other effects. Such a run may see an inconsistent state, but its result or error is
   * dropped. If `work` throws, nothing is written.
   */
  async transaction<T>(work: (txn: Transaction) => T | Promise<T>, options: CallOptions = {}): Promise<T> {
    check.function(work, "the work");
    return transaction(this.#scopeFor(options, CALL), this.#updates, work);
  }

  /** Reads any number of keys, and returns their entries in the same order. Only `consistent` makes a snapshot. */
  async getMany(keys: Iterable<Key>, options: GetManyOptions = {}): Promise<Entry[]> {
    const list = toList(keys, "the keys").map((key) => this.#key(key));
    const scope = this.#scopeFor(options, GET_MANY);
    return options.consistent ? getConsistent(scope, list) : getMany(scope, list);
  }

  /** Stores any number of values. It is not atomic: `BatchIncomplete` tells which items failed. */
  async putMany(items: Iterable<readonly [Key, Data]>, options?: batches.BatchOptions): Promise<Written[]> {
    const puts = toList(items, "the items").map((item) => {
      check.pair(item, "an item");
      return { put: item[0], value: item[1] };
    });
    return batches.allWritten(await this.batch(puts, options));
  }

  /** Deletes any number of keys. It is not atomic: `BatchIncomplete` tells which items failed. */
  async deleteMany(keys: Iterable<Key>, options: CallOptions = {}): Promise<Written[]> {
    const deletes = toList(keys, "the keys").map((key) => ({ delete: key }));
    return batches.allWritten(await batches.batch(this.#scopeFor(options, CALL), deletes, {}));
  }

  /** Runs puts and deletes, each of which succeeds or fails on its own. Returns a result or an error for each. */
  async batch(
    items: Iterable<batches.BatchPut | batches.BatchDelete>,
    options: batches.BatchOptions = {},
  ): Promise<(Written | MksError)[]> {
    return batches.batch(this.#scopeFor(options, batches.BATCH), toList(items, "the items"), options);
  }

  /** Deletes sort keys of a partition key, and returns their number. After an error, the same call continues. */
  async deleteRange(key: Data, options: batches.DeleteRangeOptions): Promise<number> {
    check.data(key, "the partition key");
    return batches.deleteRange(this.#scopeFor(options, batches.DELETE_RANGE), this.#key(key), options);
  }

  /** Iterates over the sort keys of a partition key in their order. */
  range(key: Data, options: listings.RangeOptions = {}): Cursor<PresentEntry> {
    check.data(key, "the partition key");
    return listings.range(this.#scopeFor(options, listings.RANGE), this.#key(key), options);
  }

  /** Iterates over all keys of the keyspace, in no particular order. */
  scan(options: listings.ScanOptions = {}): Cursor<PresentEntry> {
    return listings.scan(this.#scopeFor(options, listings.SCAN), options);
  }

  /** Iterates over changes until the cursor is closed. The watch begins when its first event is asked for. */
  watch(options: listings.WatchOptions = {}): Cursor<listings.WatchEvent> {
    return listings.watch(this.#scopeFor(options, listings.WATCH), options);
  }

  /** Waits for a lock in a linearizable keyspace. The caller must release it; `withLock` does that itself. */
  async lock(key: Key, options: LockOptions = {}): Promise<Lock> {
    return acquire(this.#scopeFor(options, LOCK), this.#key(key), options);
  }

  /** Runs `work` under a lock, and returns its result. Throws `LockLost` if the lock was lost meanwhile. */
  async withLock<T>(key: Key, work: (lock: Lock) => T | Promise<T>, options?: LockOptions): Promise<T> {
    check.function(work, "the work");
    return holding(await this.lock(key, options), work);
  }

  /** Applies an operation of the keyspace's data type, such as `add 3`. It counts once, also if it is retried. */
  async apply(key: Key, operation: Data, options?: OperationOptions): Promise<Applied> {
    return this.#typed(key).apply(operation, options);
  }

  /** Asks the keyspace's data type about a value, by default for all of it. Undefined if the key is absent. */
  async view(key: Key, question: Data = "", options?: CallOptions): Promise<Buffer | undefined> {
    return (await this.#typed(key).view(question, options))?.answer;
  }

  /** Applies an operation, and asks about the value right after it. The keyspace must be linearizable. */
  async applyAndView(key: Key, operation: Data, question: Data = "", options?: OperationOptions): Promise<Buffer> {
    return (await this.#typed(key).applyAndView(operation, question, options)).answer;
  }

  /** The `pn-counter` or `g-counter` at a key. */
  counter(key: Key): Counter {
    return new Counter(this.#typed(key, "counter"));
  }

  /** The `or-set` at a key. To store a value, call `put`. */
  set(key: Key): OrSet;
  set(key: Key, ...value: unknown[]): OrSet {
    // Users of other stores write `set(key, value)`, which would do nothing.
    if (value.length > 0) throw new TypeError("set(key) returns an or-set; to store a value, call put(key, value)");
    return new OrSet(this.#typed(key, "set"));
  }

  /** The `lww-map` at a key. */
  map(key: Key): LwwMap {
    return new LwwMap(this.#typed(key, "map"));
  }

  /** The `json` document at a key. */
  document(key: Key): JsonDocument {
    return new JsonDocument(this.#typed(key, "document"));
  }

  /** The `max` at a key. */
  maximum(key: Key): Maximum {
    return new Maximum(this.#typed(key, "maximum"));
  }

  /** The `hyperloglog` at a key. */
  hyperloglog(key: Key): HyperLogLog {
    return new HyperLogLog(this.#typed(key, "hyperloglog"));
  }

  /** The `stock` at a key. */
  stock(key: Key): Stock {
    return new Stock(this.#typed(key, "stock"));
  }

  /** Creates a keyspace, which this client can use at once. Returns false if `ifNotExists` has found it. */
  async createKeyspace(name: string, options: keyspaces.CreateKeyspaceOptions = {}): Promise<boolean> {
    return keyspaces.create(this.keyspace(name).#scopeFor(options, keyspaces.CREATE), options);
  }

  /** Changes the given settings of a keyspace. A new schema keeps the other parameters of the present one. */
  async alterKeyspace(name: string, options: keyspaces.AlterKeyspaceOptions): Promise<void> {
    return keyspaces.alter(this.keyspace(name).#scopeFor(options, keyspaces.ALTER), options);
  }

  /** The keyspaces that the user may see. */
  async listKeyspaces(options: CallOptions = {}): Promise<keyspaces.Keyspace[]> {
    return keyspaces.list(this.#scopeFor(options, CALL));
  }

  /** Deletes a keyspace with all its data. Returns false if `ifExists` has found none. */
  async dropKeyspace(name: string, options: keyspaces.DropKeyspaceOptions = {}): Promise<boolean> {
    return keyspaces.drop(this.keyspace(name).#scopeFor(options, keyspaces.DROP), options);
  }

  #with(changes: Partial<Scope>): Client {
    return Reflect.construct(Client, [new Shared({ ...this.#scope, ...changes }, this.#updates)]);
  }

  #scopeFor<Options extends CallOptions>(options: Options, checks: Checks<Options>): Scope {
    checkOptions(options, checks);
    return withSignal(this.#scope, options);
  }

  #key(key: Key): kv.Key {
    return toKey(this.#scope.keyspace, key);
  }

  #typed(key: Key, method?: string): TypedValue {
    return new TypedValue(this.#scope, this.#key(key), method);
  }
}

function newScope(addresses: string | readonly string[] | undefined, options: ClientOptions): Scope {
  checkOptions(options, CLIENT);
  const settings = new Settings(addresses, options);
  return {
    ...options,
    // The region of a new client is a setting of its nodes, and may be replaced if it is removed.
    region: undefined,
    nodes: new Nodes(settings),
    kinds: new Kinds(),
    keyspace: options.keyspace ?? "default",
    timeoutMs: options.timeoutMs ?? TIMEOUT,
    attemptTimeoutMs: settings.attemptTimeout,
    turns: new Semaphore(RUNNING_MAX),
  };
}
