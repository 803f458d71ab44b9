import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { promisify } from "node:util";
import express from "express";
import { rateLimit } from "express-rate-limit";
import session from "express-session";
import { Keyv } from "keyv";
import { Client } from "mks-client";
import { MksRateLimitStore } from "mks-client/express-rate-limit";
import { MksStore } from "mks-client/express-session";
import { KeyvMks } from "mks-client/keyv";
import { Cluster, eventually, newKeyspace, PATIENT, PROJECT, run, runScript, sharedCluster, test } from "./cluster.js";
import { encoded, FakeNode, kv } from "./fake-node.js";

declare module "express-session" {
  interface SessionData {
    visits: number;
  }
}

/** A project has only one package of a name, so this one comes from the client's own dependencies for development. */
const Keyv6: typeof Keyv = createRequire(join(PROJECT, "../build/clients/typescript/"))("keyv6").Keyv;

/** An application that counts the visits of a session. `/slow` waits for the event `go` before it answers. */
async function serve(store: MksStore, maxAge?: number) {
  const app = express();
  const server = app.listen(0, "127.0.0.1");
  app.use(session({ store, secret: "of this test", resave: false, saveUninitialized: false, cookie: { maxAge } }));
  app.get("/logout", (request, response) => request.session.destroy(() => response.end()));
  app.get("/look", (request, response) => response.end(`${request.session.visits}`));
  app.get(["/", "/slow"], async (request, response) => {
    request.session.visits = (request.session.visits ?? 0) + 1;
    if (request.path === "/slow") await Promise.all([once(server, "go"), server.emit("waiting")]);
    response.end(`${request.session.visits}`);
  });
  await once(server, "listening");
  let cookie = "";
  const visit = async (path = "/") => {
    const response = await fetch(`http://127.0.0.1:${(server.address() as AddressInfo).port}${path}`, {
      headers: { cookie, connection: "close" },
    });
    cookie = response.headers.get("set-cookie")?.split(";")[0] ?? cookie;
    return response.text();
  };
  return Object.assign(server, { visit });
}

test("a request that ends after a logout does not bring its session back", async () => {
  using client = await newKeyspace({ linearizable: true });
  await using site = await serve(new MksStore({ client }));
  assert.deepEqual([await site.visit(), await site.visit()], ["1", "2"]);
  const slow = site.visit("/slow");
  await once(site, "waiting");
  await site.visit("/logout");
  site.emit("go");
  assert.deepEqual([await slow, await site.visit("/look")], ["3", "undefined"]);
});

test("a session that a program has read stays deleted, and one that was renewed survives a save", async () => {
  using client = await newKeyspace({ linearizable: true });
  const store = new MksStore({ client });
  const [get, set] = [promisify(store.get.bind(store)), promisify(store.set.bind(store))];
  // The TTL of this session has been renewed since its cookie was stored.
  await client.put("id", JSON.stringify({ cookie: { expires: new Date(0) } }), { ttlMs: 3_600_000 });
  const read = await get("id");
  assert.ok(read);
  await set("id", read);
  assert.ok(await get("id"));
  await promisify(store.destroy.bind(store))("id");
  await set("id", read);
  assert.equal(await get("id"), null);

  using plain = await newKeyspace();
  const wrong = new MksStore({ client: plain });
  await assert.rejects(promisify(wrong.set.bind(wrong))("id", read), /linearizable/);
});

test("each request renews a session, and the store lists and clears the sessions", async () => {
  using client = await newKeyspace({ linearizable: true });
  const store = new MksStore({ client });
  await using site = await serve(store, 3_600_000);
  const expiry = async () => (await client.scan().toArray())[0].expires?.getTime() ?? Number.NaN;
  await site.visit();
  const first = await expiry();
  assert.ok(first < Date.now() + 7_200_000);
  await eventually("a read renews it", async () => (await site.visit("/look")) === "1" && (await expiry()) > first);
  await client.put("order", '{"cookie":"ginger"}', { ttlMs: 3_600_000 });
  await client.put("settings", '{"cookie":{"path":"/"}}');
  assert.equal((await promisify(store.all.bind(store))())?.[0].visits, 1);
  assert.equal(await promisify(store.length.bind(store))(), 1);
  await promisify(store.clear.bind(store))();
  assert.equal(await site.visit("/look"), "undefined");
  assert.equal((await client.scan().toArray()).length, 2, "the values of other programs stay");
});

test("a limit admits exactly its number of a burst, and takes hits back only within their window", async () => {
  using client = await newKeyspace({ linearizable: true, dataType: "pn-counter" });
  const store = new MksRateLimitStore({ client });
  const app = express().use(rateLimit({ store, limit: 10, windowMs: 3_600_000, keyGenerator: () => "ada" }));
  await using server = app.get("/", (_, response) => response.end()).listen(0, "127.0.0.1");
  await once(server, "listening");
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  const burst = await Promise.all(Array.from({ length: 100 }, () => fetch(url, { headers: { connection: "close" } })));
  const count = (status: number) => burst.filter((response) => response.status === status).length;
  assert.deepEqual([count(200), count(429)], [10, 90]);

  const resetTime = (await store.get("ada"))?.resetTime;
  assert.ok(resetTime && resetTime.getTime() > Date.now() + 3_000_000);
  await store.decrement("ada");
  assert.deepEqual(await store.increment("ada"), { totalHits: 100, resetTime });
  await client.counter("other:ada").hit(3_600_000);
  await store.resetAll();
  await store.decrement("ada");
  assert.equal(await store.get("ada"), undefined);
  assert.equal((await store.increment("ada")).totalHits, 1);
  await Promise.all([1, 2, 3].map(() => store.decrement("ada")));
  assert.equal((await store.increment("ada")).totalHits, 1, "late refunds don't raise the limit");
  assert.equal((await client.counter("other:ada").hits()).count, 1);
});

test("equal limiters count apart, and each shares its counters with the other processes of its program", async () => {
  using _ = await newKeyspace({ linearizable: true, dataType: "pn-counter" }, "limits");
  const variables = { MKS_ADDR: (await sharedCluster()).addresses.join() };
  const statuses = (...paths: string[]) =>
    runScript(
      `import { once } from "node:events";
      import express from "express";
      import { rateLimit } from "express-rate-limit";
      import { MksRateLimitStore } from "mks-client/express-rate-limit";
      const client = new Client(undefined, { keyspace: "limits", ...${JSON.stringify(PATIENT)} });
      const app = express();
      for (const [path, limit] of [["/login", 2], ["/signup", 2], ["/search", () => 1], ["/export", () => 1]]) {
        const store = new MksRateLimitStore({ client });
        app.get(path, rateLimit({ store, limit, windowMs: 3_600_000 }), (_, response) => response.end());
      }
      const server = app.listen(0, "127.0.0.1");
      await once(server, "listening");
      for (const path of ${JSON.stringify(paths)}) {
        const url = "http://127.0.0.1:" + server.address().port + path;
        process.stdout.write((await fetch(url, { headers: { connection: "close" } })).status + " ");
      }
      server.close();
      client.close();`,
      variables,
    );
  assert.equal(await statuses("/login", "/login", "/signup", "/search"), "200 200 200 200");
  assert.equal(await statuses("/export", "/signup", "/signup", "/login", "/search"), "200 200 429 429 429");
});

test("a limiter that is created after an equal one has counted needs a prefix", async () => {
  using client = await newKeyspace({ linearizable: true, dataType: "pn-counter" });
  const limiter = (prefix?: string) => {
    const store = new MksRateLimitStore({ client, prefix });
    rateLimit({ store, limit: 7, windowMs: 3_600_000 });
    return store;
  };
  const first = limiter();
  await first.increment("ada");
  await assert.rejects(limiter().increment("ada"), /create it at the start, or name it/);
  assert.equal((await limiter("late").increment("ada")).totalHits, 1);
  first.shutdown();
  assert.equal((await limiter().increment("ada")).totalHits, 2, "a program may start again within its process");
});

test("a limiter counts and resets nothing of a prefix that begins with its own", async () => {
  using client = await newKeyspace({ linearizable: true, dataType: "pn-counter" });
  const [one, other, same] = ["api", "api1", "api1"].map((prefix) => new MksRateLimitStore({ client, prefix }));
  for (const store of [one, other, same]) store.init({ windowMs: 3_600_000 });
  await Promise.all([one.increment("10.0.0.1"), other.increment("0.0.0.1"), client.counter("api-calls").add(1)]);
  await one.resetAll();
  assert.deepEqual([await one.get("10.0.0.1"), (await same.get("0.0.0.1"))?.totalHits], [undefined, 1]);
  assert.equal((await client.scan().toArray()).length, 2);
});

test("a limit admits nothing in a keyspace that is not linearizable, also if its node answers", async () => {
  using loose = await newKeyspace({ dataType: "pn-counter" });
  using earlier = await FakeNode.start({ dataType: "pn-counter" });
  earlier.answer("Kv/ApplyKeepingTtl", encoded(kv.ApplyResponse, { answer: Buffer.from("1") }));
  using answered = new Client(earlier.address, PATIENT);
  for (const client of [loose, answered]) {
    const refusal = { name: "Invalid", message: /--linearizable/, mayHaveHappened: client === answered };
    await assert.rejects(new MksRateLimitStore({ client }).increment("ada"), refusal);
  }
});

test("concurrent hits get a number each, and all of them learn of a failure", async () => {
  using client = await newKeyspace({ linearizable: true, dataType: "pn-counter" });
  const store = new MksRateLimitStore({ client });
  store.init({ windowMs: 3_600_000 });
  const numbers = Array.from({ length: 500 }, (_, index) => index + 1);
  assert.deepEqual(await Promise.all(numbers.map(async () => (await store.increment("ada")).totalHits)), numbers);
  const wrong = new MksRateLimitStore({ client: client.keyspace("missing") });
  await Promise.all([1, 2, 3].map(() => assert.rejects(wrong.increment("ada"), /missing/)));
});

test("the adapters take keys of any length, and store those that fit as they are", async () => {
  using client = await newKeyspace({ linearizable: true });
  const keys = ["a", "b"].map((end) => "€😀".repeat(1_000) + end);
  const cache = new KeyvMks({ client });
  const longest = "k".repeat(4_096 - '""'.length);
  for (const key of [...keys, longest]) await cache.set(key, key);
  assert.deepEqual(await cache.getMany(keys), keys);
  assert.equal((await client.get(`""${longest}`)).text, longest);
  for await (const [key, value] of cache.iterator()) assert.equal(await cache.get(key), value);
  await cache.clear();
  assert.deepEqual(await client.scan().toArray(), []);

  const sessions = new MksStore({ client });
  const get = promisify(sessions.get.bind(sessions));
  const data = { cookie: { originalMaxAge: null }, visits: 1 };
  await promisify(sessions.set.bind(sessions))(keys[0], data);
  await promisify(sessions.touch.bind(sessions))(keys[0], data);
  assert.deepEqual([await get(keys[0]), await get(keys[1])], [data, null]);
  await promisify(sessions.destroy.bind(sessions))(keys[0]);
  assert.equal(await get(keys[0]), null);

  using counters = await newKeyspace({ linearizable: true, dataType: "pn-counter" });
  const limiter = new MksRateLimitStore({ client: counters, prefix: "long" });
  limiter.init({ windowMs: 3_600_000 });
  for (const key of keys) assert.equal((await limiter.increment(key)).totalHits, 1);
  await limiter.resetAll();
  assert.deepEqual(await counters.scan().toArray(), []);
});

test("an adapter refuses options that it would ignore", async () => {
  using client = await newKeyspace();
  for (const Adapter of [MksStore, MksRateLimitStore, KeyvMks]) {
    assert.throws(() => new Adapter({ keyspace: "other" } as never), /no option "keyspace"/);
    assert.throws(() => new Adapter(client as never), /\{ client \}/);
  }
});

test("Keyv keeps values until their TTL, and clears only its own namespace", async () => {
  using client = await newKeyspace({ linearizable: true });
  const keyv = (namespace: string) => new Keyv(new KeyvMks({ client }), { namespace, throwOnErrors: true });
  const [one, other] = [keyv("a"), keyv("a:b")];
  await Promise.all([one.set("b:k", { bytes: Buffer.from([0xff]) }), one.set("short", 1, 1.5), other.set("k", 2)]);
  assert.deepEqual(await one.get(["b:k", "absent"]), [{ bytes: Buffer.from([0xff]) }, undefined]);
  await eventually("the node has let the value expire", async () => (await client.scan().toArray()).length === 2);
  const listed = [];
  for await (const [key] of one.store.iterator()) listed.push(key);
  assert.deepEqual(listed, ["a:b:k"]);
  await one.clear();
  assert.deepEqual([await one.has("b:k"), await other.delete("k"), await other.delete("k")], [false, true, false]);
});

for (const [version, Cache] of Object.entries({ 5: Keyv, 6: Keyv6 })) {
  test(`Keyv ${version} without a namespace clears no other cache, and no key of another program`, async () => {
    using client = await newKeyspace({ linearizable: true });
    const options = [{}, { namespace: "a" }, { namespace: "a::b" }];
    const caches = options.map((option) => new Cache(new KeyvMks({ client }), option));
    await Promise.all([client.put("k", "foreign"), ...caches.map((cache, index) => cache.set("k", index))]);
    const values = () => Promise.all(caches.map((cache) => cache.get("k")));
    await caches[0].clear();
    assert.deepEqual(await values(), [undefined, 1, 2]);
    await caches[1].clear();
    assert.deepEqual(await values(), [undefined, undefined, 2]);
    assert.equal((await client.get("k")).text, "foreign");
  });

  test(`Keyv ${version} can't take the adapter of another cache, and gets its own form of results`, async () => {
    using client = await newKeyspace({ linearizable: true });
    const store = new KeyvMks({ client });
    const cache = new Cache(store, { namespace: "prices" });
    assert.deepEqual(await cache.setMany([{ key: "tea", value: 3, ttl: 3_600_000 }]), [true]);
    for (const options of [{}, { namespace: "stock" }]) assert.throws(() => new Cache(store, options), /one Keyv/);
    assert.ok((await client.scan().toArray())[0].expires);
    assert.deepEqual(await cache.hasMany(["tea", "absent"]), [true, false]);
    assert.deepEqual(await cache.deleteMany(["tea", "absent"]), Cache === Keyv6 ? [true, false] : false);
  });
}

test("the manual's program with all adapters passes tsc --strict, and runs as an ESM bundle", async () => {
  const manual = readFileSync("../../docs/clients/frameworks.md", "utf8").split("## Express")[1];
  const cluster = await Cluster.start(1);
  for (const [, words] of manual.matchAll(/^\$ mks (.*)/gm)) await cluster.mks(...words.split(" "));
  const code = [...manual.matchAll(/^```ts\n(.*?)^```/gms)].map(([, code]) => code).join("");
  // The client comes first, because Express can't be part of such a bundle by itself.
  writeFileSync(join(PROJECT, "shop.mts"), `import "mks-client";\n${code}`);
  await run("node_modules/.bin/tsc", ["--strict", "--module", "nodenext", "--skipLibCheck", "--noEmit", "shop.mts"]);
  const flags = ["--bundle", "--platform=node", "--format=esm", "--outfile=shop.mjs"];
  await run("node_modules/.bin/esbuild", [...flags, "shop.mts"]);
  const printed = await run(process.execPath, ["shop.mjs"], { MKS_ADDR: cluster.addresses.join() });
  assert.equal(printed.stdout, [...code.matchAll(/\/\/ prints: (.*)/g)].map(([, line]) => `${line}\n`).join(""));
});
