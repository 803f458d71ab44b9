// Lets the suite drive the TypeScript client, as docs/clients/suite.md describes.

import { createInterface } from "node:readline";
import { Client, errors, type Lock, type TransactItem, type WatchEvent } from "mks-client";

/** The fields of all operations. A request has only those of its own. */
interface Request {
  id: number;
  op: string;
  address: string;
  timeout_ms?: number;
  attempt_timeout_ms?: number;
  tls?: string;
  keyspace: string;
  key: string;
  value: string;
  amount: string;
  sort_key?: string;
  sort_keys: string[];
  request_id?: string;
  ttl_ms?: number | null;
  keep_ttl?: boolean;
  context?: string;
  if_absent?: boolean;
  if_revision?: string;
  idempotent?: boolean;
  consistent?: boolean;
  items: Request[];
  question?: string;
  wait?: boolean;
  linearizable?: boolean;
  if_not_exists?: boolean;
}

let root: Client;
const locks = new Map<string, Lock>();
const watches = new Map<string, AsyncIterator<WatchEvent>>();

async function run(request: Request): Promise<unknown> {
  switch (request.op) {
    case "connect":
      root = new Client(request.address, {
        timeoutMs: request.timeout_ms,
        attemptTimeoutMs: request.attempt_timeout_ms,
        tls: request.tls ? { directory: request.tls } : undefined,
      });
      return null;
    case "create_keyspace":
      return root.createKeyspace(request.keyspace, {
        linearizable: request.linearizable,
        ifNotExists: request.if_not_exists,
      });
    case "list_keyspaces":
      return (await root.listKeyspaces()).map((keyspace) => keyspace.name);
    case "drop_keyspace":
      await root.dropKeyspace(request.keyspace);
      return null;
    default: {
      const options = { idempotent: request.idempotent, timeoutMs: request.timeout_ms };
      return runOnKey(root.keyspace(request.keyspace).options(options), request);
    }
  }
}

async function runOnKey(client: Client, request: Request): Promise<unknown> {
  const key = [request.key, request.sort_key ?? ""] as const;
  switch (request.op) {
    case "get": {
      const { values, revision, expires, context } = await client.get(key);
      return { values: values.map(String), revision, expires_ms: expires?.getTime(), context: context.toString("hex") };
    }
    case "put": {
      const written = await client.put(key, request.value, {
        ttlMs: request.ttl_ms ?? undefined,
        keepTtl: request.keep_ttl,
        ifAbsent: request.if_absent,
        requestId: request.request_id,
        ifRevision: request.if_revision ? BigInt(request.if_revision) : undefined,
        context: request.context ? Buffer.from(request.context, "hex") : undefined,
      });
      return written.revision;
    }
    case "delete":
      await client.delete(key);
      return null;
    case "touch":
      return client.touch(key, { ttlMs: request.ttl_ms ?? Infinity });
    case "append": {
      let calls = 0;
      const append = (old: Buffer | undefined) => {
        calls++;
        return `${old ?? ""}${request.value}`;
      };
      await client.update(key, append, { keepTtl: request.keep_ttl });
      return calls;
    }
    case "put_many":
      await client.putMany(request.sort_keys.map((name) => [[request.key, name], name]));
      return null;
    case "get_many": {
      const keys = request.sort_keys.map((name) => [request.key, name] as const);
      return (await client.getMany(keys, { consistent: request.consistent })).map((entry) => entry.text);
    }
    case "transact":
      return (await client.transact(request.items.map(toItem))).results ?? null;
    case "transfer":
      return transfer(client, request);
    case "range":
      return Array.fromAsync(client.range(request.key), (entry) => entry.text);
    case "scan":
      return Array.fromAsync(client.scan({ prefix: request.key }), (entry) => entry.text);
    case "add":
      await client.counter(key).add(BigInt(request.amount), { requestId: request.request_id });
      return null;
    case "add_and_get":
      return client.counter(key).addAndGet(BigInt(request.amount));
    case "hit":
      return String((await client.counter(key).hit(request.ttl_ms ?? Infinity)).count);
    case "count":
      return client.counter(key).value();
    case "lock":
      return acquire(client, request);
    case "held":
      return opened(locks, request.key).held;
    case "unlock":
      return opened(locks, request.key).release();
    case "watch":
      watches.set(request.key, client.watch({ key: request.key })[Symbol.asyncIterator]());
      return nextEvent(request.key, "live");
    case "next_change":
      return nextEvent(request.key, "change");
    default:
      throw new Error(`the driver has no operation ${request.op}`);
  }
}

function toItem({ op, keyspace, key, value, question, if_absent, if_revision }: Request): TransactItem {
  const common = { keyspace, ifAbsent: if_absent, ifRevision: if_revision ? BigInt(if_revision) : undefined };
  if (op === "put") return { ...common, put: key, value };
  if (op === "delete") return { ...common, delete: key };
  if (op === "apply") return { ...common, apply: key, operation: value, question };
  return op === "get" ? { ...common, get: key } : { ...common, check: key };
}

/** Moves 1 from the first key to the second one. Returns how often the function has run. */
async function transfer(client: Client, request: Request): Promise<number> {
  let runs = 0;
  await client.transaction(async (txn) => {
    runs++;
    for (const [at, name] of request.sort_keys.entries()) {
      const { text = "0" } = await txn.get([request.key, name]);
      txn.put([request.key, name], `${Number(text) + (at === 0 ? -1 : 1)}`);
    }
  });
  return runs;
}

async function acquire(client: Client, request: Request): Promise<bigint | null> {
  try {
    const lock = await client.lock(request.key, {
      ttlMs: Number(request.ttl_ms),
      waitMs: request.wait ? undefined : 0,
    });
    locks.set(request.key, lock);
    return lock.fencingToken;
  } catch (error) {
    if (error instanceof errors.LockHeld) return null;
    throw error;
  }
}

/** Waits for an event of this type. Returns the new value if it is a change. */
async function nextEvent(key: string, type: WatchEvent["type"]): Promise<unknown> {
  for (;;) {
    const next = await opened(watches, key).next();
    if (next.done) throw new Error("the watch has ended");
    if (next.value.type === type) return next.value.type === "change" ? next.value.entry.text : null;
  }
}

function opened<T>(table: Map<string, T>, key: string): T {
  const found = table.get(key);
  if (!found) throw new Error(`no request has opened ${key}`);
  return found;
}

function describe(error: unknown): object {
  if (!(error instanceof errors.MksError)) return { message: error instanceof Error ? error.stack : String(error) };
  const reason = error instanceof errors.LockLost ? "LOCK_LOST" : error.reason;
  return { reason, may_have_happened: error.mayHaveHappened, item: error.item, message: error.message };
}

function print(answer: object): void {
  console.log(JSON.stringify(answer, (_, value) => (typeof value === "bigint" ? String(value) : value)));
}

for await (const line of createInterface({ input: process.stdin })) {
  const request: Request = JSON.parse(line);
  run(request).then(
    (ok) => print({ id: request.id, ok }),
    (error) => print({ id: request.id, error: describe(error) }),
  );
}
process.exit(0);
