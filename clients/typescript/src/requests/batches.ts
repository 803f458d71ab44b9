// Writes of many keys.

import {
  type Checks,
  check,
  checkOptions,
  type Data,
  type Key,
  keyId,
  optionalBytes,
  toBytes,
  toKey,
} from "../arguments.js";
import { EMPTY, type Written, writtenOf } from "../entries.js";
import {
  BatchIncomplete,
  ClientClock,
  ClockOff,
  ConditionFailed,
  InspectorFailed,
  MksError,
  NoAnswer,
  NoOwner,
  OutcomeUnknown,
  ValueRefused,
} from "../errors.js";
import * as kv from "../generated/mks/v1/kv.js";
import {
  BASIS,
  type Basis,
  CALL,
  type CallOptions,
  EXPIRY,
  type Expiry,
  PUT_BASIS,
  type PutBasis,
  TTL,
  type Ttl,
  toCondition,
  toContext,
  toExpiry,
} from "../options.js";
import { errorOf, isOverload, overruled } from "../transport/failures.js";
import { Kv } from "../transport/methods.js";
import { Backoff, now } from "../waiting.js";
import { Call, send } from "./call.js";
import { BOUNDS, type Bounds } from "./listings.js";
import { inTurn, inWindow, ownError, type Scope, writeOptions } from "./scope.js";

/** By default, a node takes 1,000 items and 16 MiB in one request. */
export const ITEMS_MAX = 1_000;
const BYTES_MAX = 8 << 20;
/** With less time left, a further batch would only turn clear errors into unknown outcomes. */
const RESEND_TIME_MIN = 1_000;

export interface BatchPut extends PutBasis, Expiry {
  put: Key;
  value: Data;
}

export interface BatchDelete extends Basis {
  delete: Key;
}

export interface BatchOptions extends CallOptions, Ttl {}

export interface DeleteRangeOptions extends CallOptions, Bounds {
  /** Deletes all keys with the partition key. Without it, a bound that is not empty is required. */
  all?: boolean | undefined;
}

const BATCH_PUT: Checks<BatchPut> = { put: check.key, value: check.data, ...PUT_BASIS, ...EXPIRY };
const BATCH_DELETE: Checks<BatchDelete> = { delete: check.key, ...BASIS };
export const BATCH: Checks<BatchOptions> = { ...TTL, ...CALL };
export const DELETE_RANGE: Checks<DeleteRangeOptions> = { ...BOUNDS, all: check.boolean, ...CALL };

type Result = Written | MksError;

/** An item of a batch, with its latest result. */
interface Write extends kv.BatchIfItem {
  item: kv.BatchItem & { key: kv.Key };
  result?: Result;
}

function toWrite({ keyspace }: Scope, write: BatchPut | BatchDelete): Write {
  check.object(write, "an item of a batch");
  if ("delete" in write) {
    checkOptions(write, BATCH_DELETE);
    return { item: { key: toKey(keyspace, write.delete), context: toContext(write) }, condition: toCondition(write) };
  }
  checkOptions(write, BATCH_PUT);
  const value = toBytes(write.value, "a value");
  const item = { key: toKey(keyspace, write.put), value, context: toContext(write), expiresMs: toExpiry(write) };
  return { item, condition: toCondition(write) };
}

function* parts(writes: Write[]): Generator<Write[]> {
  let part: Write[] = [];
  let partBytes = 0;
  for (const write of writes) {
    const { key, value = EMPTY, context } = write.item;
    const bytes = key.partitionKey.length + key.sortKey.length + value.length + context.length;
    if (part.length === ITEMS_MAX || (part.length > 0 && partBytes + bytes > BYTES_MAX)) {
      yield part;
      part = [];
      partBytes = 0;
    }
    part.push(write);
    partBytes += bytes;
  }
  if (part.length > 0) yield part;
}

export async function batch(scope: Scope, items: (BatchPut | BatchDelete)[], ttl: Ttl): Promise<Result[]> {
  const writes = items.map((item) => toWrite(scope, item));
  for (const part of parts(writes)) {
    try {
      await writePart(scope, part, ttl);
    } catch (caught) {
      const error = ownError(scope, caught);
      if (part[0] === writes[0]) throw error;
      for (const write of part) write.result = error;
      const unsent = new MksError("this item was not sent, because an earlier part of the batch failed", {
        cause: error,
      });
      unsent.isTransient = true;
      return writes.map(({ result }) => result ?? unsent);
    }
  }
  return writes.map(({ result }) => result as Result);
}

/** Sends a batch. Items that changed nothing and may succeed later, as after `Busy`, go into a further batch. */
async function writePart(given: Scope, writes: Write[], ttl: Ttl): Promise<void> {
  // As a new write, an item could fail its condition because of its own first attempt.
  const scope = writes.some(({ condition }) => condition) ? { ...given, idempotent: false } : given;
  const end = now() + scope.timeoutMs;
  const backoff = new Backoff();
  await sendInTurn(scope, writes, ttl);
  for (const Class of scope.idempotent ? [ClientClock, OutcomeUnknown] : [ClientClock]) {
    const failed = failedWith(Class, writes);
    if (failed.length > 0) await sendAnew({ ...scope, timeoutMs: Math.max(end - now(), RESEND_TIME_MIN) }, failed, ttl);
  }
  if (!writes.some(isPostponed)) return;
  // Only the last item of a key is sent again. An earlier one would overwrite the later ones.
  const last = [...new Map(writes.map((write) => [keyId(write.item.key), write])).values()];
  for (let again = last.filter(isPostponed); again.length > 0; again = again.filter(isPostponed)) {
    const pause = backoff.next();
    const hurried = { ...scope, timeoutMs: end - now() - pause };
    if (hurried.timeoutMs < RESEND_TIME_MIN) return;
    const busy = again.map(({ result }) => result as MksError).find(isOverload);
    if (busy && !scope.nodes.budget.allowsAfter(busy)) return;
    await scope.nodes.sleep(pause, scope.signal);
    await sendAnew(hurried, again, ttl);
  }
}

/** Sends items as a new batch. A refusal does not replace an unknown outcome. */
async function sendAnew(scope: Scope, writes: Write[], ttl: Ttl): Promise<void> {
  const unknown = writes.filter(mayBeWritten).map((write) => [write, write.result] as const);
  try {
    await sendInTurn(scope, writes, ttl);
  } catch (caught) {
    for (const write of writes) write.result = ownError(scope, caught);
  }
  for (const [write, earlier] of unknown) if (earlier && !mayBeWritten(write)) write.result = earlier;
}

/** The items with this error, except those that could overwrite a later item of their key. */
function failedWith(Class: new () => MksError, writes: Write[]): Write[] {
  if (!writes.some(({ result }) => result instanceof Class)) return [];
  const last = new Map<string, number>();
  for (const [at, write] of writes.entries()) {
    if (mayBeWritten(write) && !(write.result instanceof Class)) last.set(keyId(write.item.key), at);
  }
  return writes.filter(({ item, result }, at) => result instanceof Class && at > (last.get(keyId(item.key)) ?? -1));
}

function mayBeWritten({ result }: Write): boolean {
  return !(result instanceof MksError) || result.mayHaveHappened;
}

function sendInTurn(scope: Scope, writes: Write[], ttl: Ttl): Promise<void> {
  const keys = writes.map(({ item }) => item.key);
  return inTurn(scope, () => inWindow(scope, keys, () => sendPart(scope, writes, ttl)));
}

function isStopped(result: Result): boolean {
  return result instanceof ValueRefused || result instanceof InspectorFailed;
}

function isPostponed({ result }: Write): boolean {
  return result instanceof MksError && result.isTransient && !result.mayHaveHappened;
}

/**
 * Sends a batch under one request id, and sets the result of each item. A success is final. So is a failed condition in
 * a retry, which the key records. After any other error, another attempt may still have written the item, unless the
 * validator has stopped the item in every attempt.
 */
async function sendPart(scope: Scope, writes: Write[], ttl: Ttl): Promise<void> {
  const options = writeOptions(scope, ttl);
  const plan = { repeat: "plain write", key: writes[0]?.item.key, options } as const;
  const call = writes.some(({ condition }) => condition)
    ? new Call(scope, { ...plan, method: Kv.batchIf, request: { items: writes, options } })
    : new Call(scope, { ...plan, method: Kv.batch, request: { items: writes.map(({ item }) => item), options } });
  const open = new Map(writes.entries());
  const stopped = new Map<Write, number>();
  let response: kv.BatchResponse | MksError = await call.send();
  while (!(response instanceof MksError)) {
    let unknown: MksError | undefined;
    for (const [at, write] of open) {
      const { written, error }: kv.BatchResult = response.results[at] ?? {};
      const answer = written ? writtenOf(written) : errorOf(error, { isWrite: true, key: write.item.key });
      const result = written?.overruled ? overruled() : answer;
      write.result = result;
      scope.nodes.clock.noteWritten(written?.written);
      if (result instanceof ClientClock) scope.nodes.clock.correct(result.clockMs);
      if (isStopped(result)) stopped.set(write, (stopped.get(write) ?? 0) + 1);
      if (!(result instanceof MksError) || (options.retried && result instanceof ConditionFailed)) open.delete(at);
      else if (result.isTransient && (options.retried || result.mayHaveHappened)) unknown ??= result;
    }
    if (writes.some(({ result }) => result instanceof NoOwner || result instanceof ClockOff)) call.leaveNode();
    if (!unknown || !(await call.tryAgain(unknown))) break;
    response = await call.send().catch((caught) => ownError(scope, caught));
  }
  for (const write of open.values()) {
    if (stopped.get(write) === call.effectiveAttempts) continue;
    if (call.effectiveAttempts > 1 && write.result instanceof MksError && !write.result.mayHaveHappened) {
      write.result = new NoAnswer(
        `one attempt to write this item failed with ${write.result.reason}, but another attempt may have written it. ` +
          "Read the key to find out",
      );
    }
  }
}

export function allWritten(results: Result[]): Written[] {
  const failed = results.filter((result) => result instanceof MksError);
  const [first] = failed;
  if (!first) return results as Written[];
  const error = new BatchIncomplete(`${failed.length} of ${results.length} items failed, first with: ${first.message}`);
  error.results = results;
  error.mayHaveHappened = failed.length < results.length || failed.some((one) => one.mayHaveHappened);
  throw error;
}

export async function deleteRange(scope: Scope, key: kv.Key, given: DeleteRangeOptions): Promise<number> {
  const request = kv.DeleteRangeRequest.create({
    key,
    all: given.all,
    prefix: optionalBytes(given.prefix),
    start: optionalBytes(given.start),
    end: optionalBytes(given.end),
    r: scope.r,
    options: { ...writeOptions(scope, {}), requestId: EMPTY },
  });
  const { options } = request;
  let count = 0;
  try {
    do {
      const page = await send(scope, { method: Kv.deleteRange, request, repeat: "never", key, options, stages: 2 });
      count += Number(page.count - page.overruled);
      if (page.error) throw errorOf(page.error, { isWrite: true });
      if (page.overruled > 0) throw overruled();
      request.next = page.next;
    } while (request.next.length > 0);
    return count;
  } catch (caught) {
    ownError(scope, caught).mayHaveHappened ||= count > 0;
    throw caught;
  }
}
