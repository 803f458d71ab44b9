// Maps a key to the ids of its owners.

import { xxhash3 } from "hash-wasm";
import type { RingResponse } from "../generated/mks/v1/admin.js";

/** The top bits of the hash are the partition. Stored data depends on that, so it never changes. */
export async function partitionOf(partitionKey: Uint8Array, keyspaceId: number, partitions: number): Promise<number> {
  const hash = BigInt(`0x${await xxhash3(partitionKey, keyspaceId, 0)}`);
  return Number((hash * BigInt(partitions)) >> 64n);
}

/** The owners of each partition, in the order of the ring. A keyspace uses the first `n` of them. */
export function ownersByPartition({ partitions, ranges }: RingResponse): bigint[][] {
  const table = new Array<bigint[]>(partitions);
  for (const { first, last, owners, next, cutOver } of ranges) {
    table.fill(cutOver && next.length > 0 ? next : owners, first, last + 1);
  }
  return table;
}
