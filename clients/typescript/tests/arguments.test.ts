import assert from "node:assert/strict";
import { inspect } from "node:util";
import { Client } from "mks-client";
import { test } from "./cluster.js";
import { FakeNode } from "./fake-node.js";

test("mistakes of plain JavaScript are refused and named", async () => {
  using node = await FakeNode.start();
  using client = new Client(node.address);
  const mistakes: [keyof Client, unknown[], RegExp][] = [
    ["put", ["k", "v", { ttl: 60 }], /no option "ttl" here; the options are ttlMs/],
    ["put", ["k", "v", 60], /options must be an object, not 60/],
    ["put", ["k", "v", { ttlMs: 0 }], /RangeError: ttlMs/],
    ["put", ["k", "v", { ttlMs: "60" }], /TypeError: ttlMs/],
    ["put", ["k", "v", { ifAbsent: "false" }], /ifAbsent must be true or false/],
    ["put", ["k", "v", { ifRevision: 2 ** 60 }], /ifRevision must be a bigint/],
    ["put", ["k", "v", { ifRevision: 1n, ifAbsent: true }], /only one of/],
    ["put", ["k", "v", { expires: new Date("soon") }], /valid Date/],
    ["put", ["k", "v", { context: Promise.resolve() }], /not this Promise/],
    ["put", ["k", { a: 1 }], /a value must be/],
    ["set", ["k", "v"], /call put/],
    ["get", ["\ud83d"], /well-formed/],
    ["get", [["a", "b", "c"]], /a key must be/],
    ["get", ["k", AbortSignal.abort()], /not this AbortSignal/],
    ["delete", ["k", { ifAbsent: true }], /no option "ifAbsent"/],
    ["getMany", ["abc"], /keys must be an array/],
    ["putMany", [["ab", "cd"]], /must be \[key, value\]/],
    ["batch", [[{ put: "k" }]], /a value must be/],
    ["batch", [[{ put: "k", value: "v", ttlMs: 1 }]], /no option "ttlMs"/],
    ["range", ["k", { limit: -1 }], /RangeError: limit/],
    ["scan", [{ where: "/state=open" }], /where must be an object/],
    ["scan", [{ where: new Map([["/a", 1]]) }], /not this Map/],
    ["scan", [{ where: { state: "open" } }], /a slash before each name.*"state"/],
    ["scan", [{ where: { "/a": undefined } }], /"\/a" in where must have a JSON value, not undefined/],
    ["scan", [{ where: { "/a": { in: [Number.NaN] } } }], /can't hold NaN/],
    ["scan", [{ where: { "/a": { gt: new Date("soon") } } }], /can't hold this Date/],
    ["scan", [{ where: { "/a": new Map() } }], /can't hold this Map/],
    ["scan", [{ where: { "/a": 2 ** 60 } }], /pass a bigint/],
    ["scan", [{ where: { "/a": [1, 2] } }], /is a list/],
    ["range", ["k", { fields: "total" }], /a slash before each name/],
    ["range", ["k", { fields: "/a,/b" }], /\["\/a","\/b"\]/],
    ["range", ["k", { fields: [] }], /fields is empty/],
    ["range", ["k", { fields: { "/a": true } }], /fields must be an array/],
    ["watch", [{ filter: "own", where: {} }], /one filter/],
    ["watch", [{ filter: () => true }], /filter must be a string/],
    ["watch", [{ argument: "a" }], /name the plugin/],
    ["createKeyspace", ["k", { validator: "" }], /not an empty string/],
    ["createKeyspace", ["k", { schema: {}, validator: "own" }], /either schema or validator/],
    ["alterKeyspace", ["k", { schema: null }], /schema must be an object or JSON text/],
    ["alterKeyspace", ["k", { linearizable: true }], /no option "linearizable"/],
    ["watch", ["k"], /options must be an object/],
    ["watch", [{ prefix: "a" }], /needs a partition key/],
    ["lock", ["k", { ttlMs: 30 }], /between 2000 milliseconds/],
    ["keyspace", [""], /not an empty string/],
    ["options", [{ timeout: 1 }], /no option "timeout"/],
    ["createKeyspace", ["k", { datatype: "max" }], /no option "datatype"/],
  ];
  for (const [method, given, message] of mistakes) {
    await assert.rejects(async () => Reflect.apply(client[method] as () => unknown, client, given), message);
  }
  await assert.rejects(client.counter("k").add(2 ** 53), /safe integer/);
  await assert.rejects(client.map("k").set("a b", "c"), /can't have a space/);
});

test("settings are checked before any connection, and a token is never shown", async () => {
  assert.throws(() => new Client(" , "), /no node address/);
  assert.throws(() => new Client("https://node.invalid"), /turn on TLS/);
  assert.throws(() => new Client("node.invalid", { token: "secret" }), /plain text/);
  assert.throws(() => new Client("node.invalid", { tls: { ca: "package.json" } }), /tls.ca is not PEM/);
  // @ts-expect-error: the option is misspelt.
  assert.throws(() => new Client("node.invalid", { tls: { caFile: "ca.crt" } }), /no option "caFile"/);
  using client = new Client(" grpc://node.invalid/,\r\n", { tls: {}, token: "secret" });
  assert.equal(client.address, "node.invalid:7400");
  const objects = [client, client.counter("k"), client.scan()];
  assert.doesNotMatch(inspect(objects, { depth: null, showHidden: true }), /secret/);
});
