// A class for each built-in data type.

import { check, checkOptions } from "../arguments.js";
import { type Applied, expiryOf, quoted } from "../entries.js";
import { type CallOptions, WRITE, type WriteOptions } from "../options.js";
import { fromExactJson, fromJson, toJson } from "./json.js";
import type { OperationOptions, TypedValue } from "./operations.js";

abstract class BuiltIn {
  constructor(protected readonly typed: TypedValue) {}

  protected async ask(question: string, options: CallOptions | undefined): Promise<string | undefined> {
    return (await this.typed.view(question, options))?.answer.toString() || undefined;
  }
}

/** The value of a counter, and the end of its window. */
export interface Hits {
  readonly count: number;
  /** Undefined if the counter is absent, or does not expire. */
  readonly expires: Date | undefined;
}

function hitsOf({ answer, expiresMs }: { answer: Buffer; expiresMs: bigint }): Hits {
  return { count: Number(answer.toString()), expires: expiryOf(expiresMs) };
}

/** A counter in a keyspace of the type `pn-counter` or `g-counter`. */
export class Counter extends BuiltIn {
  /** Adds to the counter. A `pn-counter` also takes a negative amount. */
  async add(amount: number | bigint = 1, options?: OperationOptions): Promise<void> {
    await this.typed.apply(addition(amount), options);
  }

  /** Adds to the counter, and returns its exact new value, also after a retry. The keyspace must be linearizable. */
  async addAndGet(amount: number | bigint = 1, options?: OperationOptions): Promise<bigint> {
    return BigInt((await this.typed.applyAndView(addition(amount), "", options)).answer.toString());
  }

  /** Like `addAndGet`, for a rate limit: the counter expires when `windowMs` have passed since its first hit. */
  async hit(windowMs: number, amount: number | bigint = 1, options?: WriteOptions): Promise<Hits> {
    if (windowMs === undefined) throw new TypeError("a hit needs a window, such as 60_000 for a minute");
    checkOptions(options ?? {}, WRITE);
    return hitsOf(await this.typed.applyAndView(addition(amount), "", { ...options, ttlMs: windowMs, keepTtl: true }));
  }

  /** The value of the counter, and when it expires. */
  async hits(options?: CallOptions): Promise<Hits> {
    const viewed = await this.typed.view("", options);
    return viewed ? hitsOf(viewed) : { count: 0, expires: undefined };
  }

  /** The sum of all additions. Zero if the key is absent. */
  async value(options?: CallOptions): Promise<bigint> {
    return BigInt((await this.ask("", options)) ?? 0);
  }
}

/** A set of texts in a keyspace of the type `or-set`. */
export class OrSet extends BuiltIn {
  /** Adds an item. It stays if another client removes it at the same time. */
  async add(item: string, options?: OperationOptions): Promise<void> {
    await this.typed.apply(`add ${toText(item, "an item")}`, options);
  }

  /** Removes an item, if the set has it. */
  async remove(item: string, options?: OperationOptions): Promise<void> {
    await this.typed.apply(`remove ${toText(item, "an item")}`, options);
  }

  /** Removes all items. */
  async clear(options?: OperationOptions): Promise<void> {
    await this.typed.apply("clear", options);
  }

  /** Whether the set has the item. */
  async contains(item: string, options?: CallOptions): Promise<boolean> {
    return (await this.ask(`contains ${toText(item, "an item")}`, options)) === "true";
  }

  /** The number of items. */
  async count(options?: CallOptions): Promise<number> {
    return Number((await this.ask("count", options)) ?? 0);
  }

  /** All items. Empty if the key is absent. */
  async value(options?: CallOptions): Promise<Set<string>> {
    return new Set(JSON.parse((await this.ask("", options)) ?? "[]"));
  }
}

/** A map of texts in a keyspace of the type `lww-map`. The name of a field has no spaces. */
export class LwwMap extends BuiltIn {
  /** Sets a field. Of concurrent writes of one field, the last one stays. */
  async set(name: string, text: string, options?: OperationOptions): Promise<void> {
    await this.typed.apply(`set ${toField(name)} ${toText(text, "the text of a field")}`, options);
  }

  /** Removes a field, if the map has it. */
  async remove(name: string, options?: OperationOptions): Promise<void> {
    await this.typed.apply(`remove ${toField(name)}`, options);
  }

  /** The text of a field, if the map has it. */
  async get(name: string, options?: CallOptions): Promise<string | undefined> {
    return JSON.parse((await this.ask(`get ${toField(name)}`, options)) ?? "null") ?? undefined;
  }

  /** All fields. Empty if the key is absent. */
  async value(options?: CallOptions): Promise<Map<string, string>> {
    return new Map(Object.entries(JSON.parse((await this.ask("", options)) ?? "{}")));
  }
}

/** A document as a read found it. */
export interface DocumentEntry {
  /** `null` if the key is absent. A number whose digits a `number` would change is a bigint or a `Decimal`. */
  readonly value: unknown;
  /** In a linearizable keyspace: the revision, for `ifRevision`. Zero if the key is absent. */
  readonly revision: bigint;
  /** Undefined if the key is absent, or does not expire. */
  readonly expires: Date | undefined;
}

/** A JSON document in a keyspace of the type `json`. */
export class JsonDocument extends BuiltIn {
  /** Applies a merge patch: `null` removes a field, an object changes its fields, and any other value replaces it. */
  async patch(patch: object, options?: OperationOptions): Promise<Applied> {
    const json = toJson(patch);
    // A patch that is JSON text already would replace the whole document by a string.
    if (!json.startsWith("{")) throw new TypeError("a patch must be an object; use replace() for other documents");
    return this.typed.apply(json, options);
  }

  /** Replaces the whole document. Here `null` is a value. */
  async replace(document: unknown, options?: OperationOptions): Promise<Applied> {
    return this.typed.apply(`replace ${toJson(document)}`, options);
  }

  /** The whole document with its revision, and with all digits of its numbers. So `replace` can write it back. */
  async read(options?: CallOptions): Promise<DocumentEntry> {
    const { answer = "null", revision = 0n, expiresMs = 0n } = (await this.typed.view("", options)) ?? {};
    return { value: fromExactJson(answer.toString()), revision, expires: expiryOf(expiresMs) };
  }

  /** The part that a JSON pointer such as `/address/city` names, or `null`. A long integer is a bigint. */
  async get(pointer: string, options?: CallOptions): Promise<unknown> {
    return fromJson((await this.ask(toText(pointer, "a JSON pointer"), options)) ?? "null");
  }

  /** The whole document. It is `null` if the key is absent. Unlike `read`, this rounds decimals to a `number`. */
  async value(options?: CallOptions): Promise<unknown> {
    return await this.get("", options);
  }
}

/** The largest number that was offered, in a keyspace of the type `max`. */
export class Maximum extends BuiltIn {
  /** Raises the maximum to `number`, unless it is higher already. */
  async offer(number: number | bigint, options?: OperationOptions): Promise<void> {
    await this.typed.apply(`offer ${toInteger(number)}`, options);
  }

  /** The maximum. Undefined if the key is absent. */
  async value(options?: CallOptions): Promise<bigint | undefined> {
    const answer = await this.ask("", options);
    return answer === undefined ? undefined : BigInt(answer);
  }
}

/** An estimate of the number of different items, in a keyspace of the type `hyperloglog`. */
export class HyperLogLog extends BuiltIn {
  /** Counts an item, unless it was counted before. */
  async add(item: string, options?: OperationOptions): Promise<void> {
    await this.typed.apply(`add ${toText(item, "an item")}`, options);
  }

  /** The estimate, with a standard error of 1.6 %. Zero if the key is absent. */
  async value(options?: CallOptions): Promise<number> {
    return Number((await this.ask("", options)) ?? 0);
  }
}

/** A number of items in a keyspace of the type `stock`. It never falls below zero. */
export class Stock extends BuiltIn {
  /** Adds items. */
  async add(count: number | bigint = 1, options?: OperationOptions): Promise<void> {
    await this.typed.apply(`add ${toInteger(count)}`, options);
  }

  /** Takes items. Throws `OperationRefused` if too few are left. */
  async take(count: number | bigint = 1, options?: OperationOptions): Promise<void> {
    await this.typed.apply(`take ${toInteger(count)}`, options);
  }

  /** The number of items that are left. Zero if the key is absent. */
  async value(options?: CallOptions): Promise<bigint> {
    return BigInt((await this.ask("", options)) ?? 0);
  }
}

function toInteger(number: number | bigint): bigint {
  check.integer(number, "the number");
  return BigInt(number);
}

function addition(amount: number | bigint): string {
  const integer = toInteger(amount);
  return integer < 0n ? `sub ${-integer}` : `add ${integer}`;
}

function toText(text: string, name: string): string {
  check.text(text, name);
  return text;
}

/** The data type would read the rest of a name with a space as a part of the text. */
function toField(name: string): string {
  check.text(name, "the name of a field");
  if (name.includes(" ")) throw new TypeError(`the name of a field can't have a space: ${quoted(name)}`);
  return name;
}
