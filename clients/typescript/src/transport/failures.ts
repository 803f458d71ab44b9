// How a call to one node can fail, and which error that is for the caller.

import { BinaryReader } from "@bufbuild/protobuf/wire";
import { type StatusObject, status } from "@grpc/grpc-js";
import { entryOf, printable } from "../entries.js";
import * as errors from "../errors.js";
import * as kv from "../generated/mks/v1/kv.js";

/** The codes with which gRPC reports a broken connection. */
const BROKEN = [status.UNAVAILABLE, status.DEADLINE_EXCEEDED, status.CANCELLED, status.INTERNAL, status.UNKNOWN];
/** How grpc-js says that a call has found no connection. */
const UNSENT = /^(No connection established|Name resolution failed)/;
const STATUS_DETAILS_FIELD = 3;
const ANY_TYPE_FIELD = 1;
const ANY_VALUE_FIELD = 2;

const CLASS_OF_REASON = new Map<string, typeof errors.MksError>(
  Object.values(errors).map((Class) => [new Class().reason, Class]),
).set("", errors.MksError);

/**
 * - `refused`: the node, or a proxy, has answered with an error.
 * - `unsupported`: the node does not know the method.
 * - `unsent`: the node has certainly not begun the call.
 * - `broken`, `silent`: the connection has failed, or the time is over. The node may have got the call.
 */
type Kind = "refused" | "unsupported" | "unsent" | "broken" | "silent";

export class Failure {
  constructor(
    readonly kind: Kind,
    readonly message: string,
    readonly detail?: kv.ErrorDetail,
  ) {}

  static ofDetail(detail: kv.ErrorDetail): Failure {
    // With access control, a node forbids every method that it does not know. In `Kv.Session`, it calls it invalid.
    const isUnknown = detail.cause === kv.ErrorCause.ERROR_CAUSE_UNKNOWN_CALL;
    return isUnknown ? new Failure("unsupported", detail.message) : new Failure("refused", detail.message, detail);
  }

  static ofStatus({ code, details, metadata }: StatusObject): Failure {
    const detail = detailOf(metadata.get("grpc-status-details-bin")[0]);
    if (detail) return Failure.ofDetail(detail);
    if (code === status.UNIMPLEMENTED) return new Failure("unsupported", details);
    if (code === status.UNAVAILABLE && UNSENT.test(details)) {
      return new Failure("unsent", details.replace(/^.*?Last error: (Error: )?|\. Resolution note: $/g, ""));
    }
    return new Failure(BROKEN.includes(code) ? "broken" : "refused", details);
  }

  get cause(): kv.ErrorCause | undefined {
    return this.detail?.cause;
  }

  /** Whether the node has shown that it is alive. */
  get isAnswer(): boolean {
    return this.kind === "refused" || this.kind === "unsupported";
  }

  toError(address: string, request: FailedRequest = {}): errors.MksError {
    if (this.detail) return errorOf(this.detail, request);
    const message = printable(`${address}: ${this.message}`);
    if (this.kind === "refused") return errorOf(kv.ErrorDetail.create({ message }), request);
    if (this.kind === "unsupported") {
      return new errors.Unsupported(`${address} does not serve this call; check the port, or upgrade the node`);
    }
    if (this.kind === "unsent" || !request.isWrite) return new errors.Unreachable(message);
    return new errors.NoAnswer(`no answer from ${message}; the write may have happened. Read to find out`);
  }
}

export const SILENT = new Failure("silent", "the node did not answer in time");

interface FailedRequest {
  isWrite?: boolean;
  key?: kv.Key;
  /** For a transaction: the key of each item. */
  items?: readonly kv.Key[];
}

const overloads = new WeakSet<errors.MksError>();

/** Whether a node has answered with `Busy`, and not because it stops. */
export function isOverload(error: errors.MksError): boolean {
  return overloads.has(error);
}

export function errorOf(detail = kv.ErrorDetail.create(), request: FailedRequest): errors.MksError {
  const { reason, acks, needed, owners, item } = detail;
  const { isWrite = false, items } = request;
  const key = item === undefined ? request.key : items?.[item];
  const Class = CLASS_OF_REASON.get(reason) ?? errors.MksError;
  // The node's own message advises flags of `mks`.
  const message =
    Class === errors.TlsRequired
      ? "the node requires TLS, and nothing was changed; pass tls: { ca: CA_FILE } to the client"
      : printable(detail.message);
  const error = new Class(reason ? `${message} [${printable(reason)}]` : message);
  Object.assign(error, { reason, acks, needed, owners });
  if (item !== undefined) error.item = item;
  // An unknown reason promises nothing, and neither does a proxy that may have forwarded the request.
  error.mayHaveHappened = isWrite && (error.mayHaveHappened || Class === errors.MksError);
  if (error instanceof errors.Busy && detail.cause !== kv.ErrorCause.ERROR_CAUSE_STOPPING) overloads.add(error);
  if (error instanceof errors.ClientClock) error.clockMs = Number(detail.clockMs);
  if (error instanceof errors.ConditionFailed) {
    error.current = entryOf(key ?? kv.Key.create(), { version: detail.current });
    error.valueOmitted = detail.valueOmitted;
  }
  return error;
}

/** Finds the `ErrorDetail` in an encoded `google.rpc.Status`. */
function detailOf(encoded: string | Buffer | undefined): kv.ErrorDetail | undefined {
  if (!Buffer.isBuffer(encoded)) return undefined;
  try {
    for (const any of fields(encoded, STATUS_DETAILS_FIELD)) {
      const [type] = fields(any, ANY_TYPE_FIELD);
      const [value] = fields(any, ANY_VALUE_FIELD);
      if (value && type?.toString().endsWith("/mks.v1.ErrorDetail")) return kv.ErrorDetail.decode(value);
    }
  } catch {
    // Damaged details don't come from a node. The status code decides then.
  }
  return undefined;
}

function* fields(message: Buffer, wanted: number): Generator<Buffer> {
  const reader = new BinaryReader(message);
  while (reader.pos < reader.len) {
    const [field, wireType] = reader.tag();
    if (field === wanted) yield Buffer.from(reader.bytes());
    else reader.skip(wireType, field);
  }
}

/** The error for a delete that a node of 0.4.0 has answered with OK and the mark `overruled`. */
export function overruled(): errors.MksError {
  const message = "the keyspace's resolver has overruled the delete, so the value stays";
  return errorOf(kv.ErrorDetail.create({ reason: "DELETE_OVERRULED", message }), { isWrite: true });
}
