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
