// The retry budget. Time earns retries too, so the limit of a test grows with the time that it took.

import assert from "node:assert/strict";
import { Client, errors } from "mks-client";
import { RetryBudget } from "../node_modules/mks-client/dist/transport/budget.js";
import { errorOf } from "../node_modules/mks-client/dist/transport/failures.js";
import { eventually, PATIENT, test } from "./cluster.js";
import { BROKEN, encoded, FakeNode, kv, refusal } from "./fake-node.js";

const CALLS = 1_000;
const WRITTEN = encoded(kv.WriteResponse, { acks: 2 });

const errorWith = (detail: kv.DeepPartial<kv.ErrorDetail>) => errorOf(kv.ErrorDetail.create(detail), {});
const BUSY = errorWith({ reason: "BUSY" });

/** Makes calls while `node` gives the answer `busy`, and checks that their retries stay within the budget. */
async function assertBudget(node: FakeNode, method: string, busy: Uint8Array | Error, call: (key: string) => unknown) {
  const began = performance.now();
  const requests = node.answer(method, busy);
  const results: unknown[] = [];
  const run = async (key: string) => call(key);
  for (let at = 0; at < CALLS; at++) {
    void run(`${at}`)
      .catch((error) => error)
      .then((result) => results.push(result));
  }
  // The budget lets the last few calls retry until their timeout.
  await eventually("most calls have failed", () => results.length >= CALLS - 50);
  const earned = requests.length / 5 + (performance.now() - began) / 100;
  assert.ok(requests.length <= CALLS + 100 + earned, `${requests.length} attempts`);
  assert.ok(results.every((error) => error instanceof errors.Busy && !error.mayHaveHappened));
}

test("calls earn one retry in five beyond the reserve, and time earns ten a second", async () => {
  const budget = new RetryBudget();
  const retriesAt = (time: number) => Array.from({ length: 200 }).filter(() => budget.allowsAfter(BUSY, time)).length;
  assert.equal(retriesAt(0), 100);
  for (let call = 0; call < 250; call++) budget.beginCall();
  assert.deepEqual([0, 1_000, 3_600_000].map(retriesAt), [50, 10, 100]);
});

test("timeouts cost retries only soon after a busy, and a stopping node costs none", async () => {
  const budget = new RetryBudget();
  const allowed = (error: errors.MksError, time: number) =>
    Array.from({ length: CALLS }).filter(() => budget.allowsAfter(error, time)).length;
  const timeout = errorWith({ reason: "TIMEOUT" });
  assert.deepEqual([allowed(timeout, 0), allowed(BUSY, 0), allowed(timeout, 0)], [CALLS, 100, 0]);
  assert.equal(allowed(errorWith({ reason: "BUSY", cause: kv.ErrorCause.ERROR_CAUSE_STOPPING }), 0), CALLS);
  assert.equal(allowed(timeout, 1_000), CALLS);
});

test("retries add little to the load of a busy node", async () => {
  using node = await FakeNode.start();
  using client = new Client(node.address, PATIENT);
  await assertBudget(node, "Kv/Put", refusal("BUSY"), (key) => client.put(key, "v"));
});

test("the busy items of batches are sent again only within the budget", async () => {
  using node = await FakeNode.start();
  using client = new Client(node.address, PATIENT);
  const busy = encoded(kv.BatchResponse, { results: [{ error: { reason: "BUSY" } }] });
  await assertBudget(node, "Kv/Batch", busy, async (put) => (await client.batch([{ put, value: "v" }]))[0]);
});

test("a single call outlasts a busy node", async () => {
  using node = await FakeNode.start();
  using client = new Client(node.address, PATIENT);
  const requests = node.answer("Kv/Put", ...Array(5).fill(refusal("BUSY")), WRITTEN);
  await client.put("k", "v");
  assert.equal(requests.length, 6);
});

test("many calls get through a stop, a broken connection and timeouts", async () => {
  for (const failure of [refusal("BUSY", "", kv.ErrorCause.ERROR_CAUSE_STOPPING), BROKEN, refusal("TIMEOUT")]) {
    using node = await FakeNode.start();
    using client = new Client(node.address, PATIENT);
    node.answer("Kv/Put", ...Array(400).fill(failure), WRITTEN);
    await Promise.all(Array.from({ length: 400 }, (_, at) => client.put(`${at}`, "v")));
  }
});

test("a write that runs out of budget keeps its unknown outcome", async () => {
  using node = await FakeNode.start();
  using client = new Client(node.address, PATIENT);
  node.handle("Kv/Put", (request, call) => {
    call.emit("error", kv.PutRequest.decode(request).options?.retried ? refusal("BUSY") : BROKEN);
  });
  const puts = Array.from({ length: 200 }, (_, at) => client.put(`${at}`, "v"));
  await assert.rejects(Promise.race(puts), { name: "NoAnswer", mayHaveHappened: true });
});
