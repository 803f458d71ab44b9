import assert from "node:assert/strict";
import { Client, type Cursor, errors, type WatchEvent } from "mks-client";
import { eventually, newKeyspace, PATIENT, test } from "./cluster.js";
import { encoded, FakeNode, kv, refusal } from "./fake-node.js";

test("the tokens of ranges and scans continue behind a limit", async () => {
  using client = await newKeyspace();
  await client.putMany([..."abcde"].map((letter) => [["page", letter], letter]));
  await client.put("other", "x");
  const paged = async (open: (token: Buffer | undefined) => ReturnType<Client["scan"]>) => {
    const pages = [];
    let token: Buffer | undefined;
    do {
      const cursor = open(token);
      pages.push((await cursor.toArray()).map(({ text }) => text).join(""));
      token = cursor.token;
    } while (token);
    return pages;
  };
  assert.deepEqual(await paged((token) => client.range("page", { limit: 2, reverse: true, token })), ["ed", "cb", "a"]);
  assert.deepEqual(await paged((token) => client.scan({ prefix: "pa", limit: 2, token })), ["ab", "cd", "e"]);
  assert.deepEqual(await client.scan({ limit: 0 }).toArray(), []);
});

test("a watch reports what was changed since its token", async () => {
  using client = await newKeyspace({ w: 3 });
  await client.put(["p", "a1"], "old");
  const cache = new Map<string, string | undefined>();
  const follow = async (watch: Cursor<WatchEvent>, isDone: (event: WatchEvent) => boolean) => {
    for await (const event of watch) {
      if (event.type === "reset") cache.clear();
      if (event.type === "change") cache.set(event.entry.sortKey.toString(), event.entry.text);
      if (isDone(event)) break;
    }
    return watch.token;
  };
  const token = await follow(client.watch({ key: "p", prefix: "a", existing: true }), ({ type }) => type === "live");
  assert.deepEqual([...cache], [["a1", "old"]]);
  await client.put(["p", "b"], "unwatched");
  await client.batch([{ delete: ["p", "a1"] }, { put: ["p", "a2"], value: "new" }]);
  await follow(client.watch({ key: "p", prefix: "a", token }), () => !cache.get("a1") && cache.has("a2"));
  assert.deepEqual([cache.get("a2"), cache.has("b")], ["new", false]);
});

test("a scan continues after a stream that ends early, and after an error", async () => {
  using node = await FakeNode.start();
  using client = new Client(node.address, PATIENT);
  const part = (key: string, next: string) =>
    encoded(kv.ScanResponse, { items: [{ partitionKey: Buffer.from(key) }], next: Buffer.from(next) });
  const requests = node.answer("Kv/Scan", part("a", "1"), part("b", "2"), refusal("FORBIDDEN"), part("c", ""));
  const scan = client.scan();
  let keys = "";
  const read = async () => {
    for await (const { key } of scan) keys += key;
  };
  await assert.rejects(read, errors.Forbidden);
  await read();
  assert.equal(keys, "abc");
  assert.equal(requests.map((request) => kv.ScanRequest.decode(request).next).join(), ",1,2,2");
});

test("each way to leave a watch ends its stream", async () => {
  using node = await FakeNode.start();
  using client = new Client(node.address, PATIENT);
  let stream = { cancelled: false };
  node.handle("Kv/Watch", (_, call) => {
    stream = call;
    call.write(encoded(kv.WatchResponse, { live: true, token: Buffer.of(1) }));
  });
  const ended = () => eventually("the stream has ended", () => stream.cancelled);

  for await (const _ of client.watch()) break;
  await ended();

  const closed = client.watch();
  for await (const _ of closed) setImmediate(() => closed.close());
  await ended();

  const stop = new AbortController();
  const aborted = client.watch({ signal: stop.signal });
  await aborted.next();
  stop.abort(new Error("enough"));
  await ended();
  await assert.rejects(aborted.next(), /enough/);

  await assert.rejects(async () => {
    for await (const _ of client.watch()) setImmediate(() => client.close());
  }, errors.Closed);
  await ended();
});

test("rows of ranges, scans and getMany equal the entry of a get, also with fields of a later release", async () => {
  using node = await FakeNode.start();
  using client = new Client(node.address, PATIENT);
  const version = { value: Buffer.alloc(300, 1), written: 2n ** 63n + 1n, expiresMs: 2n ** 41n, revision: 7n };
  const record = { version, siblings: [{ written: 1n }], context: Buffer.of(9), session: Buffer.of(8) };
  const item = { partitionKey: Buffer.from("p"), sortKey: Buffer.from("s"), record, valueBytes: 2n ** 40n };
  // Field 15 as a varint, with 8 bytes, with a length, and with 4 bytes.
  const later = Buffer.from("788001" + "790102030405060708" + "7a020a00" + "7d01020304", "hex");
  const extended = (message: Uint8Array) => Buffer.concat([later, message]);
  node.answer("Kv/Get", encoded(kv.GetResponse, record));
  node.answer("Kv/Range", extended(encoded(kv.RangeResponse, { items: [item, item], count: 2n })));
  node.answer("Kv/Scan", extended(encoded(kv.ScanResponse, { items: [item, item], partitions: 8 })));
  const results = [{ found: record }, { found: record }];
  node.answer("Kv/GetMany", extended(encoded(kv.GetManyResponse, { results, session: Buffer.of(5) })));
  const key = ["p", "s"] as const;
  const entry = await client.get(key);
  const session = client.session();
  for (const rows of [client.range("p").toArray(), client.scan().toArray(), session.getMany([key, key])]) {
    assert.deepEqual(await rows, [entry, entry]);
  }
  assert.deepEqual(session.sessionToken, Buffer.of(5));
});
