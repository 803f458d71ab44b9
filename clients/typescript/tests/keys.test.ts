import assert from "node:assert/strict";
import { inspect } from "node:util";
import { errors } from "mks-client";
import { newKeyspace, test } from "./cluster.js";

const HOUR = 3_600_000;

test("entries and results print as text and as JSON", async () => {
  using client = await newKeyspace({ linearizable: true });
  const written = await client.put(["k", Uint8Array.of(255)], "größe\x1b");
  const entry = await client.get(["k", Uint8Array.of(255)]);
  assert.match(inspect(entry), /^Entry {\s+key: 'k',\s+sortKey: <Buffer ff>,\s+exists: true,\s+value: 'größe\\x1B',/);
  assert.equal(inspect(await client.get("absent")), "Entry { key: 'absent', exists: false }");
  const { sortKey, versions } = JSON.parse(JSON.stringify(entry));
  assert.deepEqual([sortKey, versions[0].value], [{ base64: "/w==" }, "größe\x1b"]);
  assert.equal(JSON.parse(JSON.stringify(written)).revision, `${entry.revision}`);
});

test("bytes, text and empty values come back as they were stored", async () => {
  using client = await newKeyspace();
  const bytes = Uint8Array.of(0, 255);
  const putting = client.put([bytes, "größe"], bytes);
  bytes.fill(1);
  await putting;
  const entry = await client.get([Uint8Array.of(0, 255), "größe"]);
  assert.deepEqual(entry.value, Buffer.of(0, 255));
  assert.throws(() => entry.text, TypeError);
  for (const text of ["", "\ufeff🙂"]) {
    await client.put("k", text);
    assert.equal((await client.get("k")).text, text);
  }
  await client.delete("k");
  assert.equal((await client.get("k")).exists, false);
});

test("touch changes a lifetime, and keepTtl keeps it", async () => {
  using client = await newKeyspace({ linearizable: true, ttlMs: HOUR });
  const expires = new Date(Date.now() + 5 * HOUR);
  assert.equal(await client.touch("k", { expires }), false);
  const { revision } = await client.put("k", "a");
  assert.equal(await client.touch("k", { expires }), true);
  await assert.rejects(client.touch("k", { ifRevision: revision }), errors.ConditionFailed);
  await client.put("k", "b", { keepTtl: true });
  await client.update("k", (old) => `${old}c`, { keepTtl: true });
  const entry = await client.get("k");
  assert.deepEqual([entry.text, entry.expires], ["bc", expires]);
  await client.touch("k", { ttlMs: Infinity });
  assert.equal((await client.get("k")).expires, undefined);
});

test("an update keeps the lifetime, unless it names another", async () => {
  for (const kind of [{ linearizable: true }, { resolver: "keep-siblings" }]) {
    using client = await newKeyspace({ ...kind, ttlMs: 5 * HOUR });
    const expiry = async (options = {}) => {
      await client.update("k", (old) => `${old}!`, options);
      return (await client.get("k")).expires?.getTime();
    };
    assert.ok(Number(await expiry()) > Date.now() + 4 * HOUR);
    const own = await expiry({ ttlMs: HOUR });
    assert.ok(Number(own) < Date.now() + 2 * HOUR);
    assert.equal(await expiry(), own);
    await expiry({ ttlMs: Infinity });
    assert.equal(await expiry(), undefined);
  }
});

test("siblings are never dropped by accident", async () => {
  using client = await newKeyspace({ resolver: "keep-siblings" });
  const expires = new Date(Date.now() + HOUR);
  for (const value of ["a", "b"]) await client.put("k", value, { expires });
  await assert.rejects(client.update("k", String), errors.Conflict);
  await assert.rejects(client.delete("k"), errors.ContextNeeded);
  await client.update("k", async (old) => `${old}c`, { merge: (all) => all.sort().join(""), keepTtl: true });
  const entry = await client.get("k");
  assert.deepEqual([entry.text, entry.expires], ["abc", expires]);
  await client.delete("k", { context: entry });
  await client.update("k", (old) => old ?? "new");
  assert.equal((await client.get("k")).text, "new");
});

test("concurrent updates lose no write, also of values that fit into no error", async () => {
  using client = await newKeyspace({ linearizable: true });
  await Promise.all([..."abcde"].map((letter) => client.update("k", (old) => `${old ?? ""}${letter.repeat(20_000)}`)));
  assert.equal((await client.get("k")).value?.length, 100_000);
});

test("lists above the limits of one request keep their order", async () => {
  using client = await newKeyspace({ n: 1, durability: "os" });
  const keys = Array.from({ length: 1_010 }, (_, at) => ["p", `${1_000 + at}`] as const);
  const texts = keys.map(([, text]) => text);
  const textsOf = (entries: { text: string | undefined }[]) => entries.map(({ text }) => text);
  assert.equal((await client.putMany(keys.map((key) => [key, key[1]]))).length, keys.length);
  assert.deepEqual(textsOf(await client.getMany([...keys, "absent"])), [...texts, undefined]);
  assert.deepEqual(textsOf(await Promise.all(keys.map((key) => client.get(key)))), texts);
  assert.deepEqual(textsOf(await client.range("p").toArray()), texts);
  await assert.rejects(client.deleteRange("p", { prefix: "" }), errors.Invalid);
  assert.equal(await client.deleteRange("p", { end: "1510" }), 510);
  const large = Buffer.alloc(4 << 20, "x");
  await client.put("large", large);
  assert.ok((await client.getMany(["large", "large"])).every(({ value }) => value?.equals(large)));
});

test("a session continues in another client, and the end of its block leaves the connections open", async () => {
  using client = await newKeyspace({ r: 1, w: 1 });
  let token: Buffer | undefined;
  {
    using session = client.session();
    await session.put("k", "v");
    token = session.sessionToken;
  }
  assert.ok(token && token.length > 1);
  assert.equal((await client.session(token).get("k")).text, "v");
  assert.equal((await client.options({ w: 3 }).options({ w: undefined }).put("k", "v")).acks, 3);
});

test("a keyspace is created once, listed and dropped", async () => {
  const settings = { ttlMs: HOUR, durability: "os", n: 2 } as const;
  using client = await newKeyspace(settings, "brief");
  assert.equal(await client.createKeyspace("brief", { ...settings, ifNotExists: true }), false);
  await assert.rejects(client.createKeyspace("brief", settings), errors.Exists);
  await assert.rejects(client.createKeyspace("brief", { linearizable: true, ifNotExists: true }), errors.Exists);
  const listed = (await client.listKeyspaces()).find(({ name }) => name === "brief");
  assert.deepEqual(listed, { ...listed, ...settings, linearizable: false });
  assert.equal(await client.dropKeyspace("brief"), true);
  assert.equal(await client.dropKeyspace("never", { ifExists: true }), false);
  await assert.rejects(client.dropKeyspace("never"), errors.UnknownKeyspace);
});

test("concurrent updates of one key take turns after their first attempt", async () => {
  using client = await newKeyspace({ linearizable: true });
  let attempts = 0;
  const count = 16;
  const increment = (old: Buffer | undefined) => {
    attempts++;
    return `${Number(old ?? 0) + 1}`;
  };
  await Promise.all(Array.from({ length: count }, () => client.update("k", increment)));
  assert.equal((await client.get("k")).text, `${count}`);
  assert.ok(attempts <= 3 * count, `${attempts} attempts`);
});
