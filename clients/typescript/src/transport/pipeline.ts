// Sends small requests over one `Kv.Session` stream. That costs both sides several times less than unary calls.

import { BinaryWriter, WireType } from "@bufbuild/protobuf/wire";
import type { ClientDuplexStream, StatusObject } from "@grpc/grpc-js";
import * as kv from "../generated/mks/v1/kv.js";
import { type Cancel, nothing, now } from "../waiting.js";
import type { Done } from "./connection.js";
import { Failure } from "./failures.js";
import type { Slot } from "./methods.js";

/** A larger request would delay the others. */
export const OPERATION_BYTES_MAX = 16 << 10;
/** An open stream keeps the process alive, so it ends after this time without a request. */
export const IDLE_AFTER = 1_000;
/** Proxies limit the duration and the size of a call. So a stream takes requests only for this time and these bytes. */
const STREAM_AGE_MAX = 10_000;
const STREAM_BYTES_MAX = 768 << 10;
const OPERATIONS_PER_MESSAGE = 64;
const OPERATIONS_FIELD = 1;
const ID_FIELD = 1;
const STOPPING = new Failure("unsent", "the node is stopping");

/** An ended stream takes no requests, but may still answer some. */
type State = "connecting" | "open" | "ended";

export class Pipeline {
  #state: State = "connecting";
  readonly #stream: ClientDuplexStream<Uint8Array, kv.SessionResponse>;
  readonly #onStop: () => void;
  readonly #callers = new Map<number, (result: kv.SessionResult | Failure) => void>();
  readonly #idleTimer = setInterval(() => this.#endIfIdle(), IDLE_AFTER).unref();
  readonly #message = new BinaryWriter();
  readonly #opened = now();
  #bytes = 0;
  #lastId = 0;
  #lastSentId = 0;

  /** Calls `onStop` when the node announces that it stops. */
  constructor(stream: ClientDuplexStream<Uint8Array, kv.SessionResponse>, onStop: () => void) {
    this.#stream = stream;
    this.#onStop = onStop;
    stream.on("data", (response: kv.SessionResponse) => this.#receive(response));
    stream.on("error", nothing);
    stream.on("status", (ended: StatusObject) => this.#end(ended));
  }

  /** A stream is open when the node has accepted it. So its refusal leaves no write with an unknown outcome. */
  get state(): State {
    return this.#state;
  }

  /** A spent stream still answers its requests, and ends when it is idle. */
  isSpent(time: number): boolean {
    return this.#bytes > STREAM_BYTES_MAX || time - this.#opened > STREAM_AGE_MAX;
  }

  call<Response>([operationField, resultField]: Slot, request: Uint8Array, done: Done<Response>): Cancel {
    const id = ++this.#lastId;
    this.#bytes += request.length;
    this.#callers.set(id, (result) =>
      done(result instanceof Failure ? result : ((result[resultField] as Response) ?? failureOf(result))),
    );
    this.#message.tag(OPERATIONS_FIELD, WireType.LengthDelimited).fork();
    this.#message.tag(ID_FIELD, WireType.Varint).uint64(id);
    this.#message.tag(operationField, WireType.LengthDelimited).bytes(request).join();
    // The requests of one turn of the event loop share a message.
    const unsent = id - this.#lastSentId;
    if (unsent === 1) setImmediate(() => this.#send());
    if (unsent === OPERATIONS_PER_MESSAGE) this.#send();
    return () => this.#callers.delete(id);
  }

  #send(): void {
    if (this.#state !== "open" || this.#lastSentId === this.#lastId) return;
    this.#lastSentId = this.#lastId;
    this.#stream.write(this.#message.finish());
    this.#idleTimer.refresh();
  }

  #receive({ welcome, results, stopping }: kv.SessionResponse): void {
    if (welcome && this.#state === "connecting") this.#state = "open";
    if (stopping) this.#drain();
    for (const result of results) this.#answer(Number(result.id), result);
  }

  #answer(id: number, result: kv.SessionResult | Failure): void {
    this.#callers.get(id)?.(result);
    this.#callers.delete(id);
  }

  /** Otherwise the node would end the stream with an error, and grpc-js drops the results just before an error. */
  #drain(): void {
    this.#state = "ended";
    this.#stream.end();
    this.#onStop();
    for (let id = this.#lastSentId + 1; id <= this.#lastId; id++) this.#answer(id, STOPPING);
  }

  #endIfIdle(): void {
    if (this.#callers.size > 0) return;
    this.#state = "ended";
    this.#stream.cancel();
  }

  #end({ details }: StatusObject): void {
    this.#state = "ended";
    clearInterval(this.#idleTimer);
    for (const [id, caller] of this.#callers) {
      caller(new Failure(id > this.#lastSentId ? "unsent" : "broken", details || "the stream has ended"));
    }
    this.#callers.clear();
  }
}

function failureOf({ error, notFound, context, session }: kv.SessionResult): Failure {
  if (notFound) return Failure.ofDetail(kv.ErrorDetail.create({ reason: "NOT_FOUND", context, session }));
  return error ? Failure.ofDetail(error) : new Failure("refused", "the answer does not match the request");
}
