// The types of a plugin in JavaScript, for editors and `tsc`. The contracts in wit/ explain each function and field.

declare namespace mks {
  type Info = { name: string; version: string };
  /** The unique id of a write. */
  type Dot = { node: bigint; incarnation: bigint; counter: bigint };

  /** A batch of conflicts, with one row for each version. */
  interface Columns {
    ends: Uint32Array;
    nodes: BigUint64Array;
    incarnations: BigUint64Array;
    counters: BigUint64Array;
    written: BigUint64Array;
    sizes: Uint32Array;
    marks: Uint8Array;
    digests: BigUint64Array;
  }

  interface Resolve {
    describe(): Info;
    byMetadata(batch: Columns): number[];
  }

  type Sibling = Dot & { written: bigint; size: number; tombstone: boolean; digest: bigint };
  type Verdict =
    | { tag: "keep"; val: number }
    | { tag: "keep-some"; val: number[] }
    | { tag: "keep-all" }
    | { tag: "merged"; val: Uint8Array };

  interface Settle {
    when(): "at-read" | "at-write";
    byValue(versions: Sibling[]): Verdict;
    sample(seed: bigint): Uint8Array | null;
  }

  /** `now` has 48 bits of Unix milliseconds, then a 16-bit counter. */
  type Context = { dot: Dot; now: bigint };

  interface Crdt {
    describe(): Info;
    update(context: Context, state: Uint8Array | null, op: Uint8Array): { state: Uint8Array; reply?: Uint8Array };
    merge(states: Uint8Array[]): Uint8Array;
    query(state: Uint8Array, question: Uint8Array): Uint8Array;
    validate(state: Uint8Array): void;
    sample(seed: bigint): Uint8Array | null;
  }

  interface Meaning {
    of(state: Uint8Array): Uint8Array;
  }

  /** Returns a state without the content of the updates whose `now` was below `cutoff`. */
  interface Trimming {
    dropBefore(state: Uint8Array, cutoff: bigint): Uint8Array;
  }

  /** Keeps deletes, expiry and imports in the states, as `removals.wit` says. A type that trims needs no `clear`. */
  interface Removals {
    clear?(state: Uint8Array, now: bigint): Uint8Array;
    expire(state: Uint8Array, now: bigint): Uint8Array;
    restate(state: Uint8Array, context: Dot & { now: bigint }): Uint8Array;
    forget?(state: Uint8Array, stable: bigint): Uint8Array;
  }

  /** Returns the operation that replaces the whole value, so that the data type takes puts and gets. */
  interface Documents {
    replacement(value: Uint8Array): Uint8Array;
  }

  /** One value with its partition key and its sort key. */
  type Row = { key: Uint8Array; sort: Uint8Array; value: Uint8Array };
  type Finding = { tag: "keep" } | { tag: "reject"; val: string } | { tag: "replace"; val: Uint8Array };

  interface Inspect {
    describe(): Info;
    /** Returns the function that decides about each row. An exception here refuses the argument. */
    prepare(argument: Uint8Array): (row: Row) => Finding;
  }

  interface Configured {
    /** Must read every parameter that the plugin knows. An exception refuses the parameters. */
    check(): void;
  }

  /** Returns the value of a parameter, or null if it is not set. It works only in a call, not at the top level. */
  function parameter(name: string): Uint8Array | null;
}

declare module "my-key-store:resolver/siblings@0.1.1" {
  export function key(): Uint8Array;
  export function value(row: number): Uint8Array;
  export function read(row: number, offset: number, maxLen: number): Uint8Array;
}

declare module "my-key-store:author/debug@0.1.0" {
  export function print(line: string): void;
}
