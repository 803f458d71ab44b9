import type { Client, Key } from "../index.js";

const DELETES_AT_ONCE = 1000;

/** Deletes all keys of the client's keyspace that begin with `prefix`. */
export async function clear(client: Client, prefix = ""): Promise<void> {
  const keys: Key[] = [];
  for await (const entry of client.scan({ prefix, values: false })) {
    if (keys.push([entry.key, entry.sortKey]) === DELETES_AT_ONCE) await client.deleteMany(keys.splice(0));
  }
  await client.deleteMany(keys);
}
