import assert from "node:assert/strict";
import { Decimal, errors } from "mks-client";
import { newKeyspace, test } from "./cluster.js";

test("a counter loses no digit, and gives each caller its own value", async () => {
  using client = await newKeyspace({ dataType: "pn-counter", linearizable: true });
  const counter = client.counter("k");
  const start = 2n ** 62n + 1n;
  assert.equal(await counter.value(), 0n);
  await counter.add(start);
  const ids = await Promise.all([1, 2, 3].map(() => counter.addAndGet()));
  assert.deepEqual(ids.sort(), [start + 1n, start + 2n, start + 3n]);
  assert.equal(await counter.addAndGet(-3), start);
  assert.equal(`${await client.applyAndView("other", "add 2")}`, "2");
  await assert.rejects(client.set("k").add("5"), { name: "Invalid", message: /Use counter\(\)/ });
  assert.equal(await counter.value(), start);
});

test("sets and maps keep any text", async () => {
  const text = 'a "b"\nü';
  using sets = await newKeyspace({ dataType: "or-set" });
  const set = sets.set("k");
  for (const item of [text, "gone"]) await set.add(item);
  await set.remove("gone");
  assert.deepEqual([await set.value(), await set.contains(text), await set.count()], [new Set([text]), true, 1]);
  await set.clear();
  assert.equal(await set.contains(text), false);

  using maps = await newKeyspace({ dataType: "lww-map" });
  const map = maps.map("k");
  for (const name of ["__proto__", "gone"]) await map.set(name, text);
  await map.remove("gone");
  assert.deepEqual(await map.value(), new Map([["__proto__", text]]));
  assert.deepEqual([await map.get("__proto__"), await map.get("gone")], [text, undefined]);
});

test("a document takes patches and answers pointers", async () => {
  using client = await newKeyspace({ dataType: "json" });
  const order = client.document("k");
  assert.equal(await order.value(), null);
  await order.replace({ note: null, address: { city: "Köln", zip: 1 } });
  await order.patch({ address: { zip: null }, items: [1.5] });
  for (const patch of [[], { items: Number.NaN }, new Map([["a", 1]])]) {
    await assert.rejects(order.patch(patch), TypeError);
  }
  assert.deepEqual(await order.value(), { note: null, address: { city: "Köln" }, items: [1.5] });
  assert.deepEqual([await order.get("/items/0"), await order.get("/absent")], [1.5, null]);
});

test("a document is a value, and a patch takes a condition", async () => {
  using client = await newKeyspace({ dataType: "json", linearizable: true });
  const { revision } = await client.put("k", '{"b": 1.50, "a": null}');
  assert.equal((await client.get("k")).text, '{"a":null,"b":1.50}');
  const order = client.document("k");
  await order.patch({ c: 1 }, { ifRevision: revision });
  await assert.rejects(order.patch({ c: 2 }, { ifRevision: revision }), { reason: "CONDITION_FAILED" });
  assert.equal(await order.get("/c"), 1);
});

test("a document that is read and replaced keeps its digits, and both take part in conditions", async () => {
  using client = await newKeyspace({ dataType: "json", linearizable: true });
  const order = client.document("k");
  assert.deepEqual(await order.read(), { value: null, revision: 0n, expires: undefined });
  const created = await order.replace({ total: new Decimal("19.90") }, { ifRevision: 0n });
  const numbers = "[0.1234567890123456789012,1E+999,-0,12345678901234567891,1.5]";
  await client.apply("k", `{"rates":${numbers}}`, { ifRevision: created.revision, ttlMs: 3_600_000 });
  const { value, revision, expires } = await order.read();
  assert.deepEqual(expires, (await client.get("k")).expires);
  const { total, rates } = value as { total: Decimal; rates: unknown[] };
  assert.deepEqual([`${total}`, +total, rates[4], await order.get("/total")], ["19.90", 19.9, 1.5, 19.9]);
  const replaced = await order.replace({ ...(value as object), paid: true }, { ifRevision: revision });
  assert.equal((await client.get("k")).text, `{"paid":true,"rates":${numbers},"total":19.90}`);
  await assert.rejects(order.replace({}, { ifRevision: revision }), errors.ConditionFailed);
  const patched = await order.patch({ paid: false }, { ifRevision: replaced.revision });
  assert.equal(patched.revision, (await order.read()).revision);
  for (const wrong of ["19,90", "1\n", 19.9]) assert.throws(() => new Decimal(wrong as string), /text of a number/);
});

test("a document changes no value in silence", async () => {
  class Money {
    readonly #cents = 5;
    get cents(): number {
      return this.#cents;
    }
  }
  using client = await newKeyspace({ dataType: "json" });
  const order = client.document("k");
  const kept = {
    id: 2n ** 63n + 1n,
    debts: [-(2n ** 53n) - 1n],
    round: 1e17,
    text: '"12345678901234567891',
    ratio: 0.1 + 0.2,
  };
  await order.replace({ ...kept, due: new Date(0), small: 7n, none: undefined });
  const lossy = [
    new Date("31.01.2027"),
    Promise.resolve(1),
    /a/,
    new Error(),
    new Money(),
    () => 1,
    Symbol(),
    [undefined],
  ];
  for (const due of lossy) await assert.rejects(order.patch({ due }), TypeError);
  await assert.rejects(order.replace(Promise.resolve(kept)), { message: "JSON can't hold this Promise" });
  assert.deepEqual(await order.value(), { ...kept, due: "1970-01-01T00:00:00.000Z", small: 7 });
});

test("maximums, estimates and stocks count", async () => {
  using maximums = await newKeyspace({ dataType: "max" });
  assert.equal(await maximums.maximum("k").value(), undefined);
  for (const number of [2n ** 63n - 1n, 5]) await maximums.maximum("k").offer(number);
  assert.equal(await maximums.maximum("k").value(), 2n ** 63n - 1n);

  using estimates = await newKeyspace({ dataType: "hyperloglog" });
  for (const item of "aba") await estimates.hyperloglog("k").add(item);
  assert.equal(await estimates.hyperloglog("k").value(), 2);

  using stocks = await newKeyspace({ dataType: "stock" });
  await stocks.stock("k").add(3);
  await stocks.stock("k").take(2);
  await assert.rejects(stocks.stock("k").take(2), errors.OperationRefused);
  assert.equal(await stocks.stock("k").value(), 1n);
});
