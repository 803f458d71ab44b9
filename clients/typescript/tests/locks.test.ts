import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { Client, errors } from "mks-client";
import { eventually, newKeyspace, PATIENT, sharedCluster, test, WAIT_MAX } from "./cluster.js";
import { encoded, FakeNode, kv } from "./fake-node.js";

/** No pause of a busy machine loses such a lock. */
const LONG = { ttlMs: 5 * WAIT_MAX };
const GRANTED = encoded(kv.WriteResponse, { revision: 5 });

test("holders take turns, and exclude mks lock", async () => {
  using client = await newKeyspace({ linearizable: true }, "locks");
  let next: Promise<bigint>;
  let first: bigint;
  {
    await using lock = await client.lock("k", LONG);
    first = lock.fencingToken;
    next = client.withLock("k", ({ fencingToken }) => fencingToken, LONG);
    await assert.rejects(client.lock("k", { waitMs: 0 }), { name: "LockHeld", message: /held by process \d+/ });
    const command = (await sharedCluster()).mks("lock", "k", "--keyspace=locks", "--no-wait", "--", "true");
    await assert.rejects(command, { code: 6 });
  }
  assert.ok((await next) > first);
  await assert.rejects(
    client.withLock("k", () => assert.fail("own error"), LONG),
    /own error/,
  );
  assert.equal((await client.get("k")).exists, false);
});

test("a release reports a lock that was taken away, and leaves its key alone", async () => {
  using client = await newKeyspace({ linearizable: true }, "locks");
  await assert.rejects(
    client.withLock("taken", () => client.put("taken", "other"), LONG),
    errors.LockLost,
  );
  assert.equal((await client.get("taken")).text, "other");
});

test("the signal of a lost lock ends the work", async () => {
  using client = await newKeyspace({ linearizable: true }, "locks");
  const work = async ({ signal }: { signal: AbortSignal }) => {
    await client.delete("deleted");
    await sleep(WAIT_MAX, undefined, { signal });
    assert.fail("the work went on");
  };
  await assert.rejects(client.withLock("deleted", work, { ttlMs: 3_000 }), errors.LockLost);
});

test("a lock is lost after a blocked event loop, before any timer has run", async () => {
  using node = await FakeNode.start();
  using client = new Client(node.address, PATIENT);
  node.answer("Kv/PutIf", GRANTED);
  const lock = await client.lock("k", { ttlMs: 2_000 });
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1_100);
  assert.equal(lock.held, false);
  await assert.rejects(lock.release(), errors.LockLost);
});

test("an aborted or too short acquisition removes what it has written", async () => {
  using node = await FakeNode.start();
  using client = new Client(node.address, PATIENT);
  const stop = new AbortController();
  const ids = new Set<string | undefined>();
  node.handle("Kv/PutIf", (request, call) => {
    ids.add(kv.PutIfRequest.decode(request).put?.options?.requestId.toString("hex"));
    if (stop.signal.aborted) call.write(GRANTED, () => call.end());
    stop.abort();
  });
  const deletes = node.answer("Kv/DeleteIf", GRANTED);
  await assert.rejects(client.lock("k", { ...LONG, signal: stop.signal }), { name: "AbortError" });
  await eventually("the key is deleted", () => deletes.length === 1);
  assert.deepEqual([ids.size, kv.DeleteIfRequest.decode(deletes[0]).condition?.revision], [1, 5n]);

  node.answer("Kv/PutIf", encoded(kv.WriteResponse, { revision: 6, clockOffsetMaxMs: 5_000 }));
  await assert.rejects(client.lock("k"), { name: "Invalid", message: /at least 11000/ });
  await eventually("the key is deleted", () => deletes.length > 1);
});
