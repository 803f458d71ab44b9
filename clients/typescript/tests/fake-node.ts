// A gRPC server whose answers a test chooses, for those that real nodes give only by chance.

import { promisify } from "node:util";
import { BinaryWriter, WireType } from "@bufbuild/protobuf/wire";
import * as grpc from "@grpc/grpc-js";
import * as admin from "../node_modules/mks-client/dist/generated/mks/v1/admin.js";
import * as kv from "../node_modules/mks-client/dist/generated/mks/v1/kv.js";

export { admin, kv };

type Call = grpc.ServerDuplexStream<Buffer, Uint8Array>;

/** The failure of a call without a reason, which looks like a broken connection. */
export const BROKEN = Object.assign(new Error("reset"), { code: grpc.status.UNAVAILABLE });

/** The time in each refusal, which is far from that of the client. */
export const CLOCK_MS = 1_000_000_000_000;

export function refusal(reason: string, message = "refused", cause = kv.ErrorCause.ERROR_CAUSE_UNSPECIFIED): Error {
  const status = new BinaryWriter().tag(3, WireType.LengthDelimited).fork();
  status.tag(1, WireType.LengthDelimited).string("type.googleapis.com/mks.v1.ErrorDetail");
  const detail = encoded(kv.ErrorDetail, { reason, message, cause, clockMs: BigInt(CLOCK_MS) });
  status.tag(2, WireType.LengthDelimited).bytes(detail).join();
  const metadata = new grpc.Metadata();
  metadata.set("grpc-status-details-bin", Buffer.from(status.finish()));
  return Object.assign(new Error("refused"), { code: grpc.status.FAILED_PRECONDITION, metadata });
}

export function encoded<T>(type: kv.MessageFns<T>, message: kv.DeepPartial<T>): Uint8Array {
  return type.encode(type.create(message)).finish();
}

export class FakeNode {
  address = "";
  answersProbes = true;
  readonly #server = new grpc.Server();

  static async start(keyspace: kv.DeepPartial<admin.KeyspaceDefinition> = {}): Promise<FakeNode> {
    const node = new FakeNode();
    const bind = promisify(node.#server.bindAsync.bind(node.#server));
    node.address = `127.0.0.1:${await bind("127.0.0.1:0", grpc.ServerCredentials.createInsecure())}`;
    node.#register("/grpc.health.v1.Health/Check", (call) => {
      if (node.answersProbes) call.resume().write(Buffer.of(8, 1), () => call.end());
    });
    const keyspaces = [{ id: 7, keyspace: { name: "default", n: 1, ...keyspace } }];
    node.answer("Admin/ListKeyspaces", encoded(admin.ListKeyspacesResponse, { keyspaces }));
    return node;
  }

  /** Gives these answers in turn, and then the last one again. Returns the list that collects the requests. */
  answer(method: string, ...answers: (Uint8Array | Error)[]): Buffer[] {
    const requests: Buffer[] = [];
    this.handle(method, (request, call) => {
      const answer = answers[Math.min(requests.push(request), answers.length) - 1];
      if (answer instanceof Error) call.emit("error", answer);
      else call.write(answer, () => call.end());
    });
    return requests;
  }

  /** Serves `Kv.Session`, and gives each operation this result. */
  pipeline(result: kv.DeepPartial<kv.SessionResult>): void {
    const answer = (request: Buffer, call: Call) => {
      const results = kv.SessionRequest.decode(request).operations.map(({ id }) => ({ id, ...result }));
      call.write(encoded(kv.SessionResponse, { results }));
    };
    this.handle("Kv/Session", answer, encoded(kv.SessionResponse, { welcome: {} }));
  }

  handle(method: string, handler: (request: Buffer, call: Call) => void, greeting?: Uint8Array): void {
    this.#register(`/mks.v1.${method}`, (call) => {
      if (greeting) call.write(greeting);
      call.on("data", (request) => handler(request, call));
    });
  }

  [Symbol.dispose](): void {
    this.#server.forceShutdown();
  }

  #register(path: string, handler: (call: Call) => void): void {
    const unchanged = (bytes: Uint8Array): Buffer => Buffer.from(bytes);
    this.#server.unregister(path);
    this.#server.register<Buffer, Uint8Array>(path, handler, unchanged, unchanged, "bidi");
  }
}
