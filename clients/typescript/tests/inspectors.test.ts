// Filters and validators.

import assert from "node:assert/strict";
import { Client, type Cursor, Decimal, errors, type FilterOptions, type PresentEntry } from "mks-client";
import { Cluster, eventually, newKeyspace, PATIENT, sharedCluster, test } from "./cluster.js";
import { admin, encoded, FakeNode, kv } from "./fake-node.js";

const OPEN = { "/state": "open" };

test("a filter is sent as exact JSON", async () => {
  using node = await FakeNode.start();
  using client = new Client(node.address, PATIENT);
  const sent = async (options: FilterOptions) => {
    const requests = node.answer("Kv/Scan", encoded(kv.ScanResponse, {}));
    await client.scan(options).toArray();
    return kv.ScanRequest.decode(requests[0]).filter?.argument.toString();
  };
  const where = { "/a": null, "/ü": { gt: 2n ** 70n, lt: new Date(0) }, "": { in: new Set([true, { b: 0.5 }]) } };
  const json =
    '"/a":null,"/ü":{"gt":1180591620717411303424,"lt":"1970-01-01T00:00:00.000Z"},"":{"in":[true,{"b":0.5}]}';
  assert.equal(await sent({ where, fields: "/b" }), `{"where":{${json}},"fields":["/b"]}`);
  assert.equal(await sent({ where: {}, fields: ["/a,b", "/c"] }), '{"fields":["/a,b","/c"]}');
  assert.equal(await sent({ where: {} }), undefined);
  const [id, money] = [{ hex: "7", toJSON: () => "id-7" }, { toJSON: () => ({ cents: 5 }) }];
  assert.equal(
    await sent({ where: { "/a": { not_in: [id] }, "/b": id, "/c": money, "/d": new Decimal("19.90") } }),
    '{"where":{"/a":{"not_in":["id-7"]},"/b":"id-7","/c":{"eq":{"cents":5}},"/d":19.90}}',
  );
});

for (const method of ["Range", "Scan"] as const) {
  test(`a ${method.toLowerCase()} keeps its filter over empty pages`, async () => {
    using node = await FakeNode.start();
    using client = new Client(node.address, PATIENT);
    const page = (keys: string, next: string) => {
      const items = [...keys].map((key) => ({ partitionKey: Buffer.from(key) }));
      const fields = { items, next: Buffer.from(next) };
      return method === "Range" ? encoded(kv.RangeResponse, fields) : encoded(kv.ScanResponse, fields);
    };
    const pages = [page("", "1"), page("a", "2"), page("", "3"), page("b", "4")];
    const requests = node.answer(`Kv/${method}`, ...pages);
    const options = { filter: "own", argument: Buffer.of(255), limit: 2 };
    const cursor = method === "Range" ? client.range("p", options) : client.scan(options);
    assert.equal((await cursor.next()).value?.key.toString(), "a");
    assert.equal((await cursor.toArray()).map(({ key }) => key).join(), "b");
    const sent = requests.map((request) => kv[`${method}Request`].decode(request));
    assert.equal(sent.map(({ next }) => next).join(), ",1,2,3");
    for (const { filter } of sent) assert.deepEqual(filter, { plugin: "own", argument: options.argument });
  });
}

test("a watch keeps its filter when it resumes", async () => {
  using node = await FakeNode.start();
  using client = new Client(node.address, PATIENT);
  const notice = (token: string, excluded: boolean) => {
    const changes = [{ item: { partitionKey: Buffer.from(token) }, deleted: true, excluded }];
    return encoded(kv.WatchResponse, { changes, token: Buffer.from(token) });
  };
  const notices = [notice("a", true), notice("b", false)];
  const requests = node.answer("Kv/Watch", ...notices);
  using watch = client.watch({ where: OPEN });
  const next = async () => {
    const { value } = await watch.next();
    return value?.type === "change" && `${value.entry.key} ${value.excluded}`;
  };
  assert.equal(await next(), "a true");
  assert.equal(await next(), "b false");
  const sent = requests.map((request) => kv.WatchRequest.decode(request));
  assert.equal(sent.map(({ token }) => token).join(), ",a");
  for (const { filter } of sent) assert.equal(filter?.argument.toString(), JSON.stringify({ where: OPEN }));
});

test("a filter of real nodes selects keys and fields", async () => {
  using client = await newKeyspace();
  const order = (at: number) => `{"id":${2n ** 70n + BigInt(at)},"total":${at},"open":${at % 4 === 0}}`;
  await client.putMany(Array.from({ length: 10 }, (_, at) => [["p", `${at}`], order(at)]));
  await client.put(["p", "text"], "no JSON");
  const keys = async (cursor: Cursor<PresentEntry>) => (await cursor.toArray()).map(({ sortKey }) => sortKey).join("");
  assert.equal(await keys(client.scan({ where: { "/open": true }, values: false })), "048");
  assert.equal(await keys(client.scan({ where: { "/id": { gt: 2n ** 70n + 7n } } })), "89");
  assert.equal(await keys(client.scan({ filter: "json-select", argument: '{"where": {"/total": 1}}' })), "1");
  const options = { where: { "/open": true }, fields: "/total" };
  const page = client.range("p", { ...options, limit: 2 });
  const documents = (await page.toArray()).map(({ text }) => JSON.parse(text));
  assert.deepEqual(documents, [{ total: 0 }, { total: 4 }]);
  assert.equal(await keys(client.range("p", { ...options, token: page.token })), "8");
  // @ts-expect-error: there is no such operator.
  await assert.rejects(client.scan({ where: { "/total": { above: 1 } } }).toArray(), errors.Invalid);
});

test("a watch of real nodes tells when a key leaves its filter", async () => {
  using client = await newKeyspace({ w: 3 });
  await client.putMany([..."ab"].map((sort) => [["p", sort], '{"state": "open"}']));
  const matching = new Set<string>();
  const excluded: Record<string, boolean> = {};
  for await (const event of client.watch({ key: "p", where: OPEN, existing: true })) {
    if (event.type === "live") await client.batch([{ put: ["p", "a"], value: "{}" }, { delete: ["p", "b"] }]);
    if (event.type !== "change") continue;
    if (event.entry.exists) matching.add(`${event.entry.sortKey}`);
    else excluded[`${event.entry.sortKey}`] = event.excluded;
    if (Object.keys(excluded).length === 2) break;
  }
  assert.deepEqual([matching, excluded], [new Set("ab"), { a: true, b: false }]);
});

test("a validator of real nodes refuses only the invalid values", async () => {
  const cluster = await sharedCluster();
  const schema = JSON.stringify({ properties: { total: { type: "number" } } });
  await cluster.mks("keyspace", "create", "checked", "--validator", "json-schema", "--param", `schema=${schema}`);
  using client = new Client(cluster.addresses, PATIENT);
  let validator: string | undefined;
  await eventually("the keyspace is listed", async () => {
    validator = (await client.listKeyspaces()).find(({ name }) => name === "checked")?.validator;
    return validator !== undefined;
  });
  assert.equal(await client.createKeyspace("checked-too", { validator }), true);
  const checked = client.keyspace("checked-too");
  const refused = { name: "ValueRefused", message: /\/total/, mayHaveHappened: false };
  await assert.rejects(checked.put("a", '{"total": "9"}'), refused);
  const [bad, good] = await checked.batch(["[]", "9"].map((total) => ({ put: total, value: `{"total": ${total}}` })));
  assert.ok(bad instanceof errors.ValueRefused && !(good instanceof errors.MksError));
  assert.equal((await checked.scan().toArray()).map(({ key }) => key).join(), "9");
});

test("a keyspace is created with a schema, and an alteration changes only what it names", async () => {
  const cluster = await Cluster.start(1);
  using client = new Client(cluster.addresses, { keyspace: "bills", ...PATIENT });
  const create = (schema: object | string) => client.createKeyspace("bills", { schema, ifNotExists: true });
  const listed = async () => (await client.listKeyspaces()).find(({ name }) => name === "bills");
  await assert.rejects(create({ maxlength: 1 }), { name: "BadPlugin", message: /maxlength/ });
  const schema = { required: ["total"] };
  assert.deepEqual([await create(schema), await create(schema)], [true, false]);
  await assert.rejects(client.put("k", "{}"), errors.ValueRefused);
  await assert.rejects(create({ required: ["other"] }), errors.Exists);
  assert.equal(JSON.parse(await cluster.mks("plugin", "list", "--json")).plugins.length, 1);

  await cluster.mks("keyspace", "alter", "bills", "--validator", "json-schema", "--param", "format=ignore");
  await client.alterKeyspace("bills", { schema: `{"type": "string", "format": "uuid"${" ".repeat(70_000)}}` });
  await client.put("k", '"no UUID"');
  await assert.rejects(client.put("k", '{"total": 1}'), errors.ValueRefused);

  const before = await listed();
  await client.alterKeyspace("bills", { ttlMs: 3_600_000, durability: "os" });
  assert.deepEqual(await listed(), { ...before, ttlMs: 3_600_000, durability: "os" });
  await client.alterKeyspace("bills", { ttlMs: Infinity, validator: null });
  assert.deepEqual(await listed(), { ...before, validator: undefined, durability: "os" });
  await assert.rejects(client.alterKeyspace("missing", { w: 1 }), errors.UnknownKeyspace);
});

test("an alteration says which nodes may still use the earlier validator", async () => {
  using node = await FakeNode.start();
  using client = new Client(node.address, PATIENT);
  node.answer("Admin/AlterKeyspace", encoded(admin.KeyspaceResponse, { waits: [3n] }));
  const unconfirmed = { name: "Unconfirmed", message: /node 3/, mayHaveHappened: true };
  await assert.rejects(client.alterKeyspace("default", { validator: "own" }), unconfirmed);
});
