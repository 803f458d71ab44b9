// The gRPC calls to one node.

import * as grpc from "@grpc/grpc-js";
import { type Cancel, nothing } from "../waiting.js";
import { Failure } from "./failures.js";
import type { Method } from "./methods.js";
import type { Address, Settings } from "./settings.js";
import { Sockets } from "./sockets.js";

const CLOSED = new Failure("unsent", "the connection is closed");
const MALFORMED = new Failure("broken", "the response is missing or damaged");

/** Gets the outcome of a call. */
export type Done<Response> = (answer: Response | Failure, headers?: grpc.Metadata) => void;

/** The responses of a call. The node waits while they are not read. */
export interface Stream<Response> {
  read(): Promise<Response | Failure>;
  cancel: Cancel;
}

const asBuffer = (bytes: Uint8Array) => Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);

export class Connection {
  readonly sockets = new Sockets();
  readonly #client: grpc.Client;
  readonly #metadata: grpc.Metadata;
  readonly #received: (bytes: number) => void;
  readonly #calls = new Set<{ cancel: Cancel }>();
  #isClosed = false;

  constructor(address: Address, settings: Settings, received: (bytes: number) => void) {
    const [credentials, options] = settings.channelTo(address);
    this.#client = new grpc.Client(`dns:${address.text}`, this.sockets.track(credentials), options);
    this.#metadata = settings.metadata;
    this.#received = received;
  }

  get isIdle(): boolean {
    return this.#calls.size === 0;
  }

  /** Uses the channel itself, because `makeUnaryRequest` spends a tenth of a call's CPU time on a stack trace. */
  unary<Response>(method: Method<never, Response>, request: Uint8Array, done: Done<Response>): Cancel {
    if (this.#isClosed) {
      queueMicrotask(() => done(CLOSED));
      return nothing;
    }
    const call = this.#client.getChannel().createCall(method.path, Infinity, null, null, null);
    const running = { cancel: () => call.cancelWithStatus(grpc.status.CANCELLED, "the client has ended the call") };
    let headers: grpc.Metadata | undefined;
    let answer: Response | Failure = MALFORMED;
    this.#calls.add(running);
    call.start(this.#metadata, {
      onReceiveMetadata: (metadata) => {
        headers = metadata;
      },
      onReceiveMessage: (message: Buffer) => {
        try {
          answer = this.#decoder(method)(message);
        } catch {
          answer = MALFORMED;
        }
        call.startRead();
      },
      onReceiveStatus: (ended) => {
        this.#calls.delete(running);
        done(ended.code === grpc.status.OK ? answer : Failure.ofStatus(ended), headers);
      },
    });
    call.startRead();
    call.sendMessageWithContext({}, asBuffer(request));
    call.halfClose();
    return () => this.#cancel(running);
  }

  stream<Request, Response>(method: Method<Request, Response>, request: Request): Stream<Response> {
    if (this.#isClosed) return { read: async () => CLOSED, cancel: nothing };
    const call = this.#add(
      this.#client.makeServerStreamRequest(
        method.path,
        asBuffer,
        this.#decoder(method),
        method.encode(request),
        this.#metadata,
      ),
    );
    let failure = new Failure("broken", "the stream has ended");
    call.on("error", nothing);
    call.on("status", (ended: grpc.StatusObject) => {
      if (ended.code !== grpc.status.OK) failure = Failure.ofStatus(ended);
    });
    const responses: AsyncIterator<Response, undefined> = call[Symbol.asyncIterator]();
    return {
      read: async () => (await responses.next().catch(() => undefined))?.value ?? failure,
      cancel: () => this.#cancel(call),
    };
  }

  /** Undefined if the connection is closed. */
  duplex<Response>(method: Method<never, Response>): grpc.ClientDuplexStream<Uint8Array, Response> | undefined {
    if (this.#isClosed) return undefined;
    return this.#add(this.#client.makeBidiStreamRequest(method.path, asBuffer, this.#decoder(method), this.#metadata));
  }

  close(): void {
    this.#isClosed = true;
    for (const call of this.#calls) this.#cancel(call);
    this.#client.close();
    this.sockets.close();
  }

  #decoder<Response>(method: Method<never, Response>): (message: Buffer) => Response {
    return (message) => {
      this.#received(message.length);
      return method.decode(message);
    };
  }

  #add<Call extends grpc.Call>(call: Call): Call {
    this.#calls.add(call);
    call.on("status", () => this.#calls.delete(call));
    return call;
  }

  #cancel(call: { cancel: Cancel }): void {
    if (this.#calls.delete(call)) call.cancel();
  }
}
