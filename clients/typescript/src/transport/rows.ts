// Decodes the responses that have many rows. The generated code would make five empty buffers and three objects for
// each row, only to drop them again.

import { BinaryReader, WireType } from "@bufbuild/protobuf/wire";
import { EMPTY, type Entry, expiryOf, newEntry, type PresentEntry, type Version } from "../entries.js";
import * as kv from "../generated/mks/v1/kv.js";

const tagOf = (field: number, type = WireType.LengthDelimited) => (field << 3) | type;

// The tags of the fields in kv.proto.
const PAGE = { row: tagOf(1), next: tagOf(3) };
const MANY = { result: tagOf(1), session: tagOf(2) };
const RESULT = { found: tagOf(1), error: tagOf(2) };
const ITEM = { key: tagOf(1), sortKey: tagOf(2), record: tagOf(3) };
const RECORD = { version: tagOf(1), sibling: tagOf(2), context: tagOf(3) };
const VERSION = {
  value: tagOf(1),
  written: tagOf(2, WireType.Bit64),
  expiresMs: tagOf(3, WireType.Varint),
  revision: tagOf(4, WireType.Bit64),
};

/** A `RangeResponse` or a `ScanResponse`. */
export interface Rows {
  /** Decodes each row when it is asked for. */
  entries: Iterable<PresentEntry>;
  count: number;
  next: Buffer;
}

/** A `GetResponse`, in the form that an entry needs. */
export type Found = Pick<Entry, "versions" | "context">;

const ABSENT: Found = { versions: [], context: EMPTY };

/** A `GetManyResponse`. */
export interface Results {
  results: { found?: Found; error?: kv.ErrorDetail }[];
  session: Buffer;
}

export function decodeRows(message: Buffer): Rows {
  const reader = new Reader(message);
  const starts: number[] = [];
  let next = EMPTY;
  while (reader.pos < reader.len) {
    const tag = reader.uint32();
    if (tag === PAGE.row) starts.push(reader.pos);
    if (tag === PAGE.next) next = reader.copy();
    else reader.pass(tag);
  }
  return { entries: starts.values().map((start) => reader.itemAt(start)), count: starts.length, next };
}

export function decodeResults(message: Buffer): Results {
  const reader = new Reader(message);
  const response: Results = { results: [], session: EMPTY };
  while (reader.pos < reader.len) {
    const tag = reader.uint32();
    if (tag === MANY.result) response.results.push(reader.result());
    else if (tag === MANY.session) response.session = reader.copy();
    else reader.pass(tag);
  }
  return response;
}

class Reader extends BinaryReader {
  constructor(private readonly message: Buffer) {
    super(message);
  }

  /** A view would keep the whole response in memory for as long as the caller keeps one row. */
  copy(): Buffer {
    const end = this.#fieldEnd();
    const bytes = Buffer.allocUnsafe(end - this.pos);
    this.message.copy(bytes, 0, this.pos, end);
    this.pos = end;
    return bytes;
  }

  /** Like `skip`, which makes a view of the field. */
  pass(tag: number): void {
    const type = tag & 7;
    if (type === WireType.LengthDelimited) this.pos = this.#fieldEnd();
    else if (type === WireType.Varint) this.uint32();
    else this.skip(type);
  }

  itemAt(start: number): PresentEntry {
    this.pos = start;
    let key = EMPTY;
    let sortKey = EMPTY;
    let found = ABSENT;
    for (const end = this.#fieldEnd(); this.pos < end;) {
      const tag = this.uint32();
      if (tag === ITEM.key) key = this.copy();
      else if (tag === ITEM.sortKey) sortKey = this.copy();
      else if (tag === ITEM.record) found = this.#record();
      else this.pass(tag);
    }
    return newEntry(key, sortKey, found) as PresentEntry;
  }

  result(): Results["results"][number] {
    let result = {};
    for (const end = this.#fieldEnd(); this.pos < end;) {
      const tag = this.uint32();
      if (tag === RESULT.found) result = { found: this.#record() };
      else if (tag === RESULT.error) result = { error: kv.ErrorDetail.decode(this.bytes()) };
      else this.pass(tag);
    }
    return result;
  }

  #record(): Found {
    let versions: Version[] = [];
    let context = EMPTY;
    for (const end = this.#fieldEnd(); this.pos < end;) {
      const tag = this.uint32();
      if (tag === RECORD.version) versions = [this.#version(), ...versions];
      else if (tag === RECORD.sibling) versions.push(this.#version());
      else if (tag === RECORD.context) context = this.copy();
      else this.pass(tag);
    }
    return { versions, context };
  }

  #version(): Version {
    const version = { value: EMPTY, written: 0n, expires: undefined as Date | undefined, revision: 0n };
    for (const end = this.#fieldEnd(); this.pos < end;) {
      const tag = this.uint32();
      if (tag === VERSION.value) version.value = this.copy();
      else if (tag === VERSION.written) version.written = this.fixed64() as bigint;
      else if (tag === VERSION.expiresMs) version.expires = expiryOf(this.uint64() as bigint);
      else if (tag === VERSION.revision) version.revision = this.fixed64() as bigint;
      else this.pass(tag);
    }
    return version;
  }

  /** Reads the length of a field. */
  #fieldEnd(): number {
    const end = this.uint32() + this.pos;
    if (end > this.len) throw new RangeError("the response is damaged");
    return end;
  }
}
