// The results of reads and writes.

import { isUtf8 } from "node:buffer";
import { inspect } from "node:util";
import { Conflict } from "./errors.js";
import type * as kv from "./generated/mks/v1/kv.js";

export const EMPTY: Buffer = Buffer.alloc(0);
/** The latest time that a `Date` can hold. */
const LATEST_MS = 8.64e15;
const UTF8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** What one write stored. */
export interface Version {
  readonly value: Buffer;
  /** The timestamp of the write: Unix milliseconds * 65536 + a counter. */
  readonly written: bigint;
  readonly expires: Date | undefined;
  readonly revision: bigint;
}

/** A key as a read found it. Check `exists` to learn whether it has a value. */
export type Entry = PresentEntry | AbsentEntry;

export interface PresentEntry extends AnyEntry {
  readonly exists: true;
  /** The value. Throws `Conflict` if the key has siblings. */
  readonly value: Buffer;
  /** The value as text. Throws `Conflict` if the key has siblings, and `TypeError` if the value is not UTF-8. */
  readonly text: string;
}

export interface AbsentEntry extends AnyEntry {
  readonly exists: false;
  readonly value: undefined;
  readonly text: undefined;
}

class AnyEntry {
  readonly exists: boolean;

  constructor(
    /** The partition key. */
    readonly key: Buffer,
    readonly sortKey: Buffer,
    /** Empty if the key is absent. Several versions are siblings. */
    readonly versions: readonly Version[],
    /** In a causal keyspace: a write with this context replaces these versions. */
    readonly context: Buffer,
  ) {
    this.exists = versions.length > 0;
  }

  /** The values of all siblings. */
  get values(): Buffer[] {
    return this.versions.map((version) => version.value);
  }

  get value(): Buffer | undefined {
    if (this.versions.length > 1) {
      throw new Conflict(
        `the key ${quoted(this.key)} has ${this.versions.length} siblings, so it has no single value. ` +
          "Read them from `values`, or pass `merge` to `update`",
      );
    }
    return this.versions[0]?.value;
  }

  get text(): string | undefined {
    return this.value && UTF8.decode(this.value);
  }

  /** In a linearizable keyspace: the revision, for `ifRevision`. Zero if the key is absent. */
  get revision(): bigint {
    return this.versions[0]?.revision ?? 0n;
  }

  /** When the last version expires. Undefined if the key is absent, or does not expire. */
  get expires(): Date | undefined {
    const latest = Math.max(...this.versions.map((version) => version.expires?.getTime() ?? Infinity));
    return Number.isFinite(latest) ? new Date(latest) : undefined;
  }

  /** For `JSON.stringify`. Bytes are text if they are UTF-8, or else `{ base64 }`. A bigint is a string. */
  toJSON(): object {
    const versions = this.versions.map(({ value, written, expires, revision }) => ({
      value: bytesJson(value),
      written: `${written}`,
      expires,
      revision: `${revision}`,
    }));
    const { key, sortKey, exists, context } = this;
    return { key: bytesJson(key), sortKey: bytesJson(sortKey), exists, versions, context: context.toString("base64") };
  }
}

// `console.log` shows text as text. The method is no part of the type.
Object.defineProperty(AnyEntry.prototype, inspect.custom, {
  value(this: AnyEntry, _depth: number, options: object): string {
    const shown = (bytes: Buffer) => (isUtf8(bytes) ? bytes.toString() : bytes);
    const { key, sortKey, exists, values, revision, expires } = this;
    const fields = {
      key: shown(key),
      ...(sortKey.length > 0 && { sortKey: shown(sortKey) }),
      exists,
      ...(values.length > 1 ? { values: values.map(shown) } : values[0] && { value: shown(values[0]) }),
      ...(revision > 0n && { revision }),
      ...(expires && { expires }),
    };
    return `Entry ${inspect(fields, options)}`;
  },
});

export function bytesJson(bytes: Buffer): string | { base64: string } {
  return isUtf8(bytes) ? bytes.toString() : { base64: bytes.toString("base64") };
}

/** Lets `JSON.stringify` write the result of a write, in the forms of `Entry.toJSON`. */
export function withJson<Result extends Written | Applied>(result: Result): Result {
  return Object.defineProperty(result, "toJSON", { value: writeJson });
}

function writeJson(this: Partial<Written & Applied>): object {
  const { written, revision, context, reply } = this;
  return {
    ...this,
    written: `${written}`,
    revision: `${revision}`,
    context: context?.toString("base64"),
    reply: reply && bytesJson(reply),
  };
}

/** An acknowledged write. */
export interface Written {
  /** The timestamp of the write: Unix milliseconds * 65536 + a counter. */
  readonly written: bigint;
  /** The number of owners that acknowledged the write. */
  readonly acks: number;
  /** For a sloppy write: the number of fallback nodes that acknowledged it. */
  readonly hints: number;
  /** In a linearizable keyspace: the key's revision after the write. */
  readonly revision: bigint;
  /** In a causal keyspace: the context for the next write of the key. */
  readonly context: Buffer;
  /** Never set: an overruled delete throws `DeleteOverruled`. */
  readonly overruled?: boolean;
}

/** An acknowledged operation of a data type. */
export interface Applied extends Omit<Written, "context"> {
  /** What the data type answered. A retry may get no reply. */
  readonly reply: Buffer | undefined;
}

export function expiryOf(expiresMs: bigint): Date | undefined {
  return expiresMs ? new Date(Math.min(Number(expiresMs), LATEST_MS)) : undefined;
}

function versionOf({ value, written, expiresMs, revision }: kv.Version): Version {
  return { value, written, expires: expiryOf(expiresMs), revision };
}

export function entryOf(key: kv.Key | kv.Item, found: Partial<kv.GetResponse> = {}): Entry {
  const versions = found.version ? [found.version, ...(found.siblings ?? [])] : [];
  return new AnyEntry(key.partitionKey, key.sortKey, versions.map(versionOf), found.context ?? EMPTY) as Entry;
}

export function newEntry(key: Buffer, sortKey: Buffer, found: Pick<Entry, "versions" | "context">): Entry {
  return new AnyEntry(key, sortKey, found.versions, found.context) as Entry;
}

export function writtenOf({ written, acks, hints, revision, context }: kv.WriteResponse): Written {
  return withJson({ written, acks, hints, revision, context });
}

/** Escapes control characters. A message can quote what users wrote, and ends up in terminals and logs. */
export function printable(text: string): string {
  return text.replace(/[\p{C}\p{Zl}\p{Zp}]/gu, (character) => `\\u{${character.codePointAt(0)?.toString(16)}}`);
}

export function quoted(text: string | Buffer): string {
  return `"${printable(text.toString())}"`;
}
