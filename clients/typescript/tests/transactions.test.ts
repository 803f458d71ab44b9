import assert from "node:assert/strict";
import { Client, errors, type Transaction } from "mks-client";
import { newKeyspace, PATIENT, sharedCluster, test } from "./cluster.js";
import { BROKEN, encoded, FakeNode, kv, refusal } from "./fake-node.js";

const LINEARIZABLE = { linearizable: true };

async function move(txn: Transaction): Promise<void> {
  const [ada, bob] = await Promise.all([txn.get("ada"), txn.get("bob")]);
  txn.put("ada", `${Number(ada.text ?? 0) - 1}`);
  txn.put("bob", `${Number(bob.text ?? 0) + 1}`);
}

test("a transaction writes all its items or none, and has a result for each", async () => {
  using orders = await newKeyspace(LINEARIZABLE);
  await orders.createKeyspace("txn-shop", { dataType: "stock" });
  await orders.keyspace("txn-shop").stock("lamp").add(3);
  await orders.putMany([
    ["draft", "old"],
    ["note", "text"],
  ]);
  const buy = (order: string) =>
    orders.transact([
      { put: order, value: "2 lamps", ifAbsent: true, ttlMs: 3_600_000 },
      { keyspace: "txn-shop", apply: "lamp", operation: "take 2", question: "" },
      { delete: "draft" },
      { check: "closed", ifAbsent: true },
      { get: "note" },
    ]);
  const { results } = await buy("17");
  const [order, lamp, , closed, note] = results ?? assert.fail();
  const stored = await orders.get("17");
  assert.deepEqual([order.revision, order.expires], [stored.revision, stored.expires]);
  assert.deepEqual([`${lamp.reply}`, `${lamp.answer}`, closed.revision], ["1", "1", 0n]);
  assert.equal(JSON.parse(JSON.stringify(note)).value, "text");
  await assert.rejects(buy("18"), { name: "OperationRefused", item: 1, mayHaveHappened: false });
  const failed = await orders
    .transact([
      { put: "19", value: "" },
      { check: "17", ifAbsent: true },
    ])
    .catch((error) => error);
  assert.ok(failed instanceof errors.ConditionFailed);
  assert.deepEqual([failed.item, `${failed.current.key}`, failed.current.text], [1, "17", "2 lamps"]);
  const found = await orders.getMany(["17", "18", "19", "draft", "17"], { consistent: true });
  assert.deepEqual(
    found.map((entry) => entry.text),
    ["2 lamps", undefined, undefined, undefined, "2 lamps"],
  );
  assert.equal(found[0].revision, stored.revision);
});

test("a transaction refuses wrong items, and a keyspace that is not linearizable", async () => {
  using plain = await newKeyspace();
  for (const items of [[], [{ check: "k" }], [{ put: "k" }], [{ get: "k", delete: "k" }], [{}], ["k"]]) {
    await assert.rejects(plain.transact(items as never), TypeError);
  }
  await plain.put("k", "v");
  await assert.rejects(plain.transact([{ put: "k", value: "" }]), errors.Invalid);
  await assert.rejects(plain.getMany(["k"], { consistent: true }), errors.Invalid);
  await assert.rejects(
    plain.transaction((txn) => txn.get("k")),
    errors.Invalid,
  );
});

test("the function of a transaction sees its own writes, and an error drops them", async () => {
  using client = await newKeyspace(LINEARIZABLE);
  await client.put("old", "v");
  const ended = await client.transaction(async (txn) => {
    txn.put("new", "first");
    txn.put("new", "second", { ttlMs: 3_600_000 });
    txn.delete("old");
    assert.deepEqual([(await txn.get("new")).text, (await txn.get("old")).exists], ["second", false]);
    assert.throws(() => txn.apply("new", "add 1"), errors.Invalid);
    return txn;
  });
  assert.throws(() => ended.put("late", "v"), /has ended/);
  const failing = client.transaction((txn) => {
    txn.delete("new");
    assert.fail("own error");
  });
  await assert.rejects(failing, /own error/);
  const [created, deleted] = await client.getMany(["new", "old"]);
  assert.ok(created.text === "second" && created.expires && !deleted.exists);
});

test("a put keeps the lifetime that an earlier write of the function leaves", async () => {
  using client = await newKeyspace(LINEARIZABLE);
  await client.put("deleted", "v", { ttlMs: 3_600_000 });
  await client.transaction((txn) => {
    txn.put("written", "first", { ttlMs: 3_600_000 });
    txn.delete("deleted");
    for (const key of ["written", "deleted"]) txn.put(key, "second", { keepTtl: true });
  });
  const [written, deleted] = await client.getMany(["written", "deleted"]);
  assert.ok(written.expires && deleted.exists && !deleted.expires);
});

test("neither a result nor an error of torn reads is passed on", async () => {
  for (const throws of [false, true]) {
    using client = await newKeyspace(LINEARIZABLE);
    const sums: number[] = [];
    const sum = await client.transaction(async (txn) => {
      const ada = await txn.get("ada");
      if (sums.length === 0) await client.transaction(move);
      const sum = Number(ada.text ?? 0) + Number((await txn.get("bob")).text);
      sums.push(sum);
      assert.ok(!throws || sum === 0);
      return sum;
    });
    assert.deepEqual([sum, sums], [0, [1, 0]]);
  }
});

test("48 clients with their defaults commit on two keys without an error", async () => {
  using observer = await newKeyspace(LINEARIZABLE, "txn-contended");
  const { addresses } = await sharedCluster();
  const transfer = async () => {
    using client = new Client(addresses, { keyspace: "txn-contended" });
    for (let count = 0; count < 2; count++) await client.transaction(move);
  };
  await Promise.all(Array.from({ length: 48 }, transfer));
  const found = await observer.getMany(["ada", "bob"], { consistent: true });
  assert.deepEqual(
    found.map((entry) => entry.text),
    ["-96", "96"],
  );
});

test("a retried transaction keeps its id and items, and may commit without results", async () => {
  using node = await FakeNode.start();
  using client = new Client(node.address, { ...PATIENT, idempotent: true });
  const committed = encoded(kv.TransactResponse, {});
  const read = encoded(kv.TransactResponse, { results: [{}] });
  const requests = node.answer("Kv/Transact", BROKEN, committed, BROKEN, read, refusal("OUTCOME_UNKNOWN"));
  assert.deepEqual(await client.transact([{ get: "b" }, { delete: "a" }]), { results: undefined });
  await client.getMany(["a"], { consistent: true });
  await assert.rejects(
    client.transaction((txn) => txn.delete("a")),
    errors.OutcomeUnknown,
  );
  const sent = requests.map((request) => kv.TransactRequest.decode(request));
  assert.deepEqual([sent[0].items, sent[0].options?.requestId], [sent[1].items, sent[1].options?.requestId]);
  const marks = sent.map(({ options }) => `${options?.requestId.length} ${options?.retried}`);
  assert.deepEqual(marks, ["16 false", "16 true", "0 false", "0 false", "16 false"]);
});

test("a node without transactions is reported as such, also over its stream", async () => {
  using node = await FakeNode.start();
  using client = new Client(node.address, PATIENT);
  node.answer("Kv/Get", encoded(kv.GetResponse, {}));
  node.pipeline({ error: { reason: "INVALID", cause: kv.ErrorCause.ERROR_CAUSE_UNKNOWN_CALL } });
  while (await client.get("k").catch((error) => assert.ok(error instanceof errors.Unsupported)));
  await assert.rejects(client.transact([{ delete: "k" }]), errors.Unsupported);
});
