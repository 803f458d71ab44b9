// Ranges, scans and watches.

import { type Checks, check, type Data, hasSortKey, type Key, optionalBytes, toKey } from "../arguments.js";
import { type Entry, entryOf, type PresentEntry } from "../entries.js";
import * as kv from "../generated/mks/v1/kv.js";
import { CALL, type CallOptions } from "../options.js";
import { Kv } from "../transport/methods.js";
import { send } from "./call.js";
import { Cursor, resuming } from "./cursor.js";
import { FILTER, type FilterOptions, toFilter } from "./filters.js";
import { readOptions, regionOf, type Scope } from "./scope.js";

const PAGE_ITEMS_MAX = 1_000;

export interface Bounds {
  /** Selects the sort keys that begin with these bytes. */
  prefix?: Data | undefined;
  /** The lowest sort key. */
  start?: Data | undefined;
  /** The first sort key above the range. */
  end?: Data | undefined;
}

interface CursorOptions extends CallOptions, FilterOptions {
  /** False: all values are empty. */
  values?: boolean | undefined;
  /** The `token` of an earlier cursor over the same keys, with the same filter. */
  token?: Uint8Array | undefined;
}

interface Segment {
  /** The part of the keyspace that this client reads, from 0 to `segments` - 1. */
  segment?: number | undefined;
  /** The number of parts into which several clients split the keyspace. */
  segments?: number | undefined;
}

export interface RangeOptions extends CursorOptions, Bounds {
  reverse?: boolean | undefined;
  limit?: number | undefined;
}

export interface ScanOptions extends CursorOptions, Segment {
  /** Selects the partition keys that begin with these bytes. The nodes still read the whole keyspace. */
  prefix?: Data | undefined;
  limit?: number | undefined;
}

export interface WatchOptions extends CursorOptions, Segment, Pick<Bounds, "prefix"> {
  /** A partition key with all its sort keys, or the one key of a pair. Default: the whole keyspace. */
  key?: Key | undefined;
  /** Whether the watch first reports the keys that exist. */
  existing?: boolean | undefined;
}

const CURSOR: Checks<CursorOptions> = { values: check.boolean, token: check.bytes, ...FILTER, ...CALL };
const SEGMENT: Checks<Segment> = { segment: check.count, segments: check.count };
export const BOUNDS: Checks<Bounds> = { prefix: check.data, start: check.data, end: check.data };
export const RANGE: Checks<RangeOptions> = { ...BOUNDS, reverse: check.boolean, limit: check.count, ...CURSOR };
export const SCAN: Checks<ScanOptions> = { prefix: check.data, limit: check.count, ...SEGMENT, ...CURSOR };
export const WATCH: Checks<WatchOptions> = {
  key: check.key,
  prefix: check.data,
  existing: check.boolean,
  ...SEGMENT,
  ...CURSOR,
};

/** The current state of a key that changed. It may stand for several writes, and may arrive twice. */
export interface Change {
  readonly type: "change";
  /** `entry.exists` is false after a delete, and if the key is `excluded`. */
  readonly entry: Entry;
  /** The partition of the key, which a reset may name later. */
  readonly partition: number;
  /** The timestamp of the key's latest write or delete. Zero: the key was deleted at an unknown time. */
  readonly written: bigint;
  /** True if the key has a value that the watch's filter leaves out. The key may never have matched. */
  readonly excluded: boolean;
}

/** Forget the keys of this partition, because deletes may have been missed. All keys that exist follow. */
export interface Reset {
  readonly type: "reset";
  readonly partition: number;
}

/** The watch has caught up, and reports every write that begins from now on. It arrives once. */
export interface Live {
  readonly type: "live";
}

export type WatchEvent = Change | Reset | Live;

const toShow = ({ values = true }: CursorOptions) => (values ? kv.Show.SHOW_VALUES : kv.Show.SHOW_KEYS);

export function range(scope: Scope, key: kv.Key, given: RangeOptions): Cursor<PresentEntry> {
  const request = kv.RangeRequest.create({
    key,
    prefix: optionalBytes(given.prefix),
    start: optionalBytes(given.start),
    end: optionalBytes(given.end),
    reverse: given.reverse,
    filter: toFilter(given),
    show: toShow(given),
    next: optionalBytes(given.token),
    options: readOptions(scope),
  });
  let left = given.limit ?? Infinity;
  return new Cursor(scope, request.next, async function* (scope) {
    while (left > 0) {
      if (left < Infinity) request.limit = Math.min(left, PAGE_ITEMS_MAX);
      const page = await send(scope, { method: Kv.range, request, repeat: "read", key, options: request.options });
      request.next = page.next;
      left = page.next.length > 0 ? left - page.count : 0;
      yield { items: page.entries, token: page.next };
    }
  });
}

export function scan(scope: Scope, given: ScanOptions): Cursor<PresentEntry> {
  const request = kv.ScanRequest.create({
    keyspace: scope.keyspace,
    prefix: optionalBytes(given.prefix),
    show: toShow(given),
    segment: given.segment,
    segments: given.segments,
    next: optionalBytes(given.token),
    limit: given.limit,
    filter: toFilter(given),
    options: readOptions(scope),
  });
  const { options } = request;
  return new Cursor(scope, request.next, async function* (scope) {
    if (scope.session && options) options.session = scope.session.token;
    const nameRegion = () => {
      if (options) options.region = regionOf(scope);
    };
    if (request.limit === 0n) return;
    for await (const { entries, count, next } of resuming(scope, Kv.scan, request, nameRegion)) {
      request.next = next;
      if (request.limit !== undefined) request.limit -= BigInt(count);
      yield { items: entries, token: next };
      if (next.length === 0 || request.limit === 0n) return;
    }
  });
}

function watched(keyspace: string, { key, prefix, segment, segments = 0 }: WatchOptions): Partial<kv.WatchRequest> {
  if (key !== undefined && (segment || segments > 1)) {
    throw new TypeError("segments split a whole keyspace; leave out either them or the key");
  }
  if (prefix !== undefined) {
    if (key === undefined || hasSortKey(key)) {
      throw new TypeError("a prefix selects sort keys, so it needs a partition key without a sort key");
    }
    return { scope: kv.Scope.SCOPE_PREFIX, key: toKey(keyspace, [key, prefix]) };
  }
  if (key === undefined) return { scope: kv.Scope.SCOPE_KEYSPACE, key: toKey(keyspace, ""), segment, segments };
  return { scope: hasSortKey(key) ? kv.Scope.SCOPE_KEY : kv.Scope.SCOPE_PARTITION_KEY, key: toKey(keyspace, key) };
}

export function watch(scope: Scope, given: WatchOptions): Cursor<WatchEvent> {
  const request = kv.WatchRequest.create({
    ...watched(scope.keyspace, given),
    token: optionalBytes(given.token),
    show: toShow(given),
    existing: given.existing,
    filter: toFilter(given),
  });
  let isLive = false;
  return new Cursor<WatchEvent>(scope, request.token, async function* (scope) {
    for await (const notice of resuming(scope, Kv.watch, request)) {
      const { partition, reset, changes, token, live } = notice;
      const items: WatchEvent[] = reset ? [{ type: "reset", partition }] : [];
      for (const { item, written, excluded } of changes) {
        if (item) items.push({ type: "change", entry: entryOf(item, item.record), partition, written, excluded });
      }
      if (token.length > 0) request.token = token;
      yield { items, token: request.token };
      // Without a token, a stream that is opened again would start at a later point.
      if (live && request.token.length > 0 && !isLive) {
        isLive = true;
        yield { items: [{ type: "live" }], token: request.token };
      }
    }
  });
}
