import type { Client, Entry, Key } from "../index.js";

const DELETES_AT_ONCE = 1000;

/** Deletes all keys of the client's keyspace that begin with `prefix`. */
export function clear(client: Client, prefix: string): Promise<void> {
  return deleteAll(client, client.scan({ prefix, values: false }));
}

export async function deleteAll(client: Client, entries: AsyncIterable<Entry>): Promise<void> {
  const keys: Key[] = [];
  for await (const entry of entries) {
    if (keys.push([entry.key, entry.sortKey]) === DELETES_AT_ONCE) await client.deleteMany(keys.splice(0));
  }
  await client.deleteMany(keys);
}
