// The gRPC methods that the client calls.

import * as admin from "../generated/mks/v1/admin.js";
import * as kv from "../generated/mks/v1/kv.js";
import { decodeResults, decodeRows } from "./rows.js";

interface Traits<Response> {
  /** In `Kv.Session`: the number of the request's field in an operation, and the response's field in a result. */
  readonly session?: Slot;
  /** The size of the values in a response, if they can be too large for `Kv.Session`. */
  valueBytes?(response: Response): number;
  /** Whether a late call may also go to a second node. */
  readonly isHedged?: boolean;
}

export type Slot = readonly [operation: number, result: keyof kv.SessionResult];

export interface Method<Request, Response> extends Traits<Response> {
  readonly path: string;
  encode(request: Request): Uint8Array;
  decode(response: Buffer): Response;
}

function service(name: string) {
  return <Request, Response>(
    method: string,
    request: kv.MessageFns<Request>,
    response: { decode(message: Buffer): Response },
    traits?: Traits<Response>,
  ): Method<Request, Response> => ({
    path: `/mks.v1.${name}/${method}`,
    encode: (message) => request.encode(message).finish(),
    decode: (message) => response.decode(message),
    ...traits,
  });
}

const ofKv = service("Kv");
const ofAdmin = service("Admin");

export const Kv = {
  put: ofKv("Put", kv.PutRequest, kv.WriteResponse, { session: [2, "written"] }),
  get: ofKv("Get", kv.GetRequest, kv.GetResponse, {
    session: [3, "found"],
    valueBytes: ({ version, siblings }) =>
      siblings.reduce((sum, one) => sum + one.value.length, version?.value.length ?? 0),
    isHedged: true,
  }),
  delete: ofKv("Delete", kv.DeleteRequest, kv.WriteResponse, { session: [4, "written"] }),
  batch: ofKv("Batch", kv.BatchRequest, kv.BatchResponse, { session: [5, "batch"] }),
  apply: ofKv("Apply", kv.ApplyRequest, kv.ApplyResponse, { session: [6, "applied"] }),
  view: ofKv("View", kv.ViewRequest, kv.ViewResponse, {
    session: [7, "viewed"],
    valueBytes: ({ answer }) => answer.length,
    isHedged: true,
  }),
  putIf: ofKv("PutIf", kv.PutIfRequest, kv.WriteResponse, { session: [9, "written"] }),
  deleteIf: ofKv("DeleteIf", kv.DeleteIfRequest, kv.WriteResponse, { session: [10, "written"] }),
  batchIf: ofKv("BatchIf", kv.BatchIfRequest, kv.BatchResponse, { session: [11, "batch"] }),
  applyAndView: ofKv("ApplyAndView", kv.ApplyAndViewRequest, kv.ApplyResponse, { session: [12, "applied"] }),
  applyIf: ofKv("ApplyIf", kv.ApplyIfRequest, kv.ApplyResponse, { session: [15, "applied"] }),
  applyKeepingTtl: ofKv("ApplyKeepingTtl", kv.ApplyKeepingTtlRequest, kv.ApplyResponse, { session: [16, "applied"] }),
  touch: ofKv("Touch", kv.TouchRequest, kv.WriteResponse, { session: [13, "written"] }),
  putKeepingTtl: ofKv("PutKeepingTtl", kv.PutKeepingTtlRequest, kv.WriteResponse, { session: [14, "written"] }),
  transact: ofKv("Transact", kv.TransactRequest, kv.TransactResponse, {
    session: [17, "transacted"],
    valueBytes: ({ results }) => results.reduce((sum, { value, answer }) => sum + ((value ?? answer)?.length ?? 0), 0),
  }),
  // A page can have megabytes, which would delay the other results of a `Kv.Session`.
  range: ofKv("Range", kv.RangeRequest, { decode: decodeRows }, { isHedged: true }),
  getMany: ofKv("GetMany", kv.GetManyRequest, { decode: decodeResults }),
  deleteRange: ofKv("DeleteRange", kv.DeleteRangeRequest, kv.DeleteRangeResponse),
  scan: ofKv("Scan", kv.ScanRequest, { decode: decodeRows }),
  watch: ofKv("Watch", kv.WatchRequest, kv.WatchResponse),
  session: ofKv("Session", kv.SessionRequest, kv.SessionResponse),
};

export const Admin = {
  alterKeyspace: ofAdmin("AlterKeyspace", admin.AlterKeyspaceRequest, admin.KeyspaceResponse),
  createKeyspace: ofAdmin("CreateKeyspace", admin.CreateKeyspaceRequest, admin.KeyspaceResponse),
  dropKeyspace: ofAdmin("DropKeyspace", admin.DropKeyspaceRequest, admin.KeyspaceResponse),
  identity: ofAdmin("Identity", admin.IdentityRequest, admin.IdentityResponse),
  installPlugin: ofAdmin("InstallPlugin", admin.InstallPluginRequest, admin.InstallPluginProgress),
  listKeyspaces: ofAdmin("ListKeyspaces", admin.ListKeyspacesRequest, admin.ListKeyspacesResponse),
  listPlugins: ofAdmin("ListPlugins", admin.ListPluginsRequest, admin.ListPluginsResponse),
  members: ofAdmin("Members", admin.MembersRequest, admin.MembersResponse),
  removePlugin: ofAdmin("RemovePlugin", admin.RemovePluginRequest, admin.RemovePluginResponse),
  ring: ofAdmin("Ring", admin.RingRequest, admin.RingResponse),
};

/** The encoded answer to a health check with the status SERVING. */
const SERVING = Buffer.of(8, 1);

export const HEALTH_CHECK: Method<void, { isReady: boolean }> = {
  path: "/grpc.health.v1.Health/Check",
  encode: () => new Uint8Array(),
  decode: (response) => ({ isReady: response.equals(SERVING) }),
};
