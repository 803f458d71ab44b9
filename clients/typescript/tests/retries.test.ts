import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { Client, errors } from "mks-client";
import { eventually, newKeyspace, PATIENT, test } from "./cluster.js";
import { admin, BROKEN, CLOCK_MS, encoded, FakeNode, kv, refusal } from "./fake-node.js";

const WRITTEN = encoded(kv.WriteResponse, { acks: 2, written: 7n });

const optionsOf = (request: Buffer) => kv.PutRequest.decode(request).options ?? assert.fail();

test("each reason of a read or a write has a class that agrees with the manual", async () => {
  const table = readFileSync("../../docs/errors.md", "utf8").split("| `EXISTS`")[0];
  const rows = [...table.matchAll(/^\| `(\w+)` \| \w+ \| \d+ \| ([a-z ]+) \|/gm)];
  const known = Object.values(errors).map((Class) => new Class());
  assert.ok(rows.length > 20);
  for (const [, reason, retry] of rows) {
    const isTransient = ["yes", "other node", "same id"].includes(retry);
    assert.equal(known.find((error) => error.reason === reason)?.isTransient, isTransient, reason);
  }
});

test("a plain put is retried, and sent as a new write only if the caller allows it", async () => {
  using node = await FakeNode.start();
  using client = new Client(node.address, PATIENT);
  const unknown = refusal("OUTCOME_UNKNOWN");
  const requests = node.answer("Kv/Put", WRITTEN, refusal("BUSY"), BROKEN, unknown, unknown, WRITTEN);
  await client.put("k", "v");
  const error = await client.put("k", "v").catch((error) => error);
  assert.ok(error instanceof errors.OutcomeUnknown && error.mayHaveHappened);
  assert.match(error.requestId ?? "", /^\w{8}-\w{4}-7\w{3}-[89ab]\w{3}-\w{12}$/);
  await client.options({ idempotent: true }).put("k", "v", { requestId: error.requestId });
  const sent = requests.map(optionsOf);
  assert.equal(sent.map(({ retried }) => +retried).join(), "0,0,0,1,1,0");
  assert.equal(sent.map(({ mayBeFirst }) => +mayBeFirst).join(), "0,0,0,0,1,0");
  assert.equal(sent.map(({ requiredLevel }) => requiredLevel).join(), "9,0,0,9,0,0");
  assert.equal(sent.map(({ lastSeen }) => lastSeen).join(), "0,7,7,7,,7");
  const [first, ...later] = sent.slice(2).map(({ requestId }) => requestId);
  assert.equal(later.map((id) => id.equals(first)).join(), "true,true,false");
});

test("the caller's id without a time is marked on its first attempt only in a causal keyspace", async () => {
  for (const keyspace of [{}, { linearizable: true }, { causal: true }]) {
    using node = await FakeNode.start(keyspace);
    using client = new Client(node.address, PATIENT);
    const requests = node.answer("Kv/Put", BROKEN, WRITTEN);
    const requestId = randomUUID();
    await client.put("k", "v", { requestId });
    const sent = requests.map(optionsOf);
    assert.equal(sent.map(({ retried }) => retried).join(), `${"causal" in keyspace},true`);
    for (const options of sent) {
      assert.equal(options.requestId.toString("hex"), requestId.replaceAll("-", ""));
      assert.deepEqual([options.mayBeFirst, options.lastSeen], [true, undefined]);
    }
  }
});

test("real nodes apply a write with the caller's UUIDv4 at once, and only once", async () => {
  using names = await newKeyspace({ linearizable: true });
  const claim = { ifAbsent: true, requestId: randomUUID() };
  const { revision } = await names.put("ada", "first", claim);
  assert.equal((await names.put("ada", "first", claim)).revision, revision);
  for (const linearizable of [true, false]) {
    using client = await newKeyspace({ dataType: "pn-counter", linearizable });
    const requestId = randomUUID();
    for (let attempt = 0; attempt < 3; attempt++) await client.counter("k").add(1, { requestId });
    assert.equal(await client.counter("k").value(), 1n);
  }
});

test("before the upgrade, a put is retried only in a keyspace that recognizes it", async () => {
  for (const [keyspace, idempotent, third] of [
    [{}, false, undefined],
    [{}, true, "false 0"],
    [{ causal: true }, false, "true 0"],
    [{ linearizable: true }, true, "true 0"],
  ] as const) {
    using node = await FakeNode.start(keyspace);
    using client = new Client(node.address, { ...PATIENT, idempotent });
    const requests = node.answer("Kv/Put", BROKEN, refusal("NOT_UPGRADED"), WRITTEN);
    await (third ? client.put("k", "v") : assert.rejects(client.put("k", "v"), errors.NoAnswer));
    assert.equal(requests.map(optionsOf).map(({ retried, requiredLevel }) => `${retried} ${requiredLevel}`)[2], third);
  }
});

test("a client with a wrong clock adopts that of the node", async () => {
  using node = await FakeNode.start();
  using client = new Client(node.address, PATIENT);
  const began = Date.now();
  const requests = node.answer("Kv/Put", WRITTEN, refusal("CLIENT_CLOCK"), WRITTEN);
  for (const value of "abc") await client.put("k", value);
  const sent = requests.slice(2).map(optionsOf);
  assert.equal(sent.map(({ lastSeen, retried }) => `${lastSeen} ${retried}`).join(), "0 false,7 false");
  for (const { requestId } of sent) assert.ok(Math.abs(requestId.readUIntBE(0, 6) - CLOCK_MS) <= Date.now() - began);
  const refused = node.answer("Kv/Put", refusal("CLIENT_CLOCK"));
  await assert.rejects(client.put("k", "v"), { name: "ClientClock", mayHaveHappened: false });
  assert.equal(refused.length, 2);
});

test("a write that is stuck holds back those beyond its window, which get their ids when they are sent", async () => {
  using node = await FakeNode.start({ linearizable: true });
  using client = new Client(node.address, { ...PATIENT, route: false });
  const times: number[] = [];
  let wake = () => {};
  node.handle("Kv/Put", (request, call) => {
    const { value, options } = kv.PutRequest.decode(request);
    times.push(options?.requestId.readUIntBE(0, 6) ?? 0);
    const answer = () => call.write(WRITTEN, () => call.end());
    if (`${value}` === "0") wake = answer;
    else answer();
  });
  const puts = Array.from({ length: 121 }, (_, at) => client.put("k", `${at}`));
  await Promise.all(puts.slice(1, 120));
  const hasty = client.options({ timeoutMs: 20 }).put("k", "late");
  await assert.rejects(hasty, { name: "Busy", mayHaveHappened: false });
  const batch = client.options({ timeoutMs: 20 }).putMany(Object.entries({ cold: "batch", k: "batch" }));
  await assert.rejects(batch, { name: "Busy", mayHaveHappened: false });
  await eventually("the window is full", () => times.length === 120);
  const woken = Date.now();
  wake();
  await Promise.all(puts);
  assert.ok(times[120] >= woken);
});

test("an unknown call is recognized by its cause, not by its message", async () => {
  using node = await FakeNode.start();
  using client = new Client(node.address, PATIENT);
  node.answer("Kv/Touch", refusal("FORBIDDEN", "any text", kv.ErrorCause.ERROR_CAUSE_UNKNOWN_CALL));
  await assert.rejects(client.touch("k"), errors.Unsupported);
  node.answer("Kv/Touch", refusal("FORBIDDEN", "does not know the method", kv.ErrorCause.ERROR_CAUSE_OTHER));
  await assert.rejects(client.touch("k"), errors.Forbidden);
});

test("a refused retry does not hide an unknown outcome", async () => {
  using node = await FakeNode.start({ linearizable: true });
  using client = new Client(node.address, PATIENT);
  const requests = node.answer("Kv/Put", BROKEN, refusal("FORBIDDEN"));
  await assert.rejects(client.put("k", "v"), { name: "NoAnswer", mayHaveHappened: true });
  assert.equal(requests.length, 2);
  node.answer("Kv/PutIf", BROKEN, refusal("CONDITION_FAILED"));
  await assert.rejects(client.put("k", "v", { ifAbsent: true }), { name: "ConditionFailed", mayHaveHappened: false });
  for (const reason of ["VALUE_REFUSED", "INSPECTOR_FAILED"]) {
    const attempts = node.answer("Kv/Put", BROKEN, refusal(reason));
    await assert.rejects(client.put("k", "v"), { name: "NoAnswer", mayHaveHappened: true });
    await assert.rejects(client.put("k", "v"), { reason, mayHaveHappened: false });
    assert.equal(attempts.length, 3);
  }
  node.answer("Kv/Put", refusal("NEWER", "\x1b[2J"));
  await assert.rejects(client.put("k", "v"), { reason: "NEWER", mayHaveHappened: true, message: "\\u{1b}[2J [NEWER]" });
});

test("a batch keeps its successes, and sends only the last postponed item of a key again", async () => {
  using node = await FakeNode.start({ linearizable: true });
  using client = new Client(node.address, PATIENT);
  const results = (...reasons: string[]) =>
    encoded(kv.BatchResponse, { results: reasons.map((reason) => (reason ? { error: { reason } } : { written: {} })) });
  const outcomes = async (...keys: string[]) => {
    const results = await client.batch(keys.map((put) => ({ put, value: "v" })));
    return results.map((result) => (result instanceof errors.MksError ? result.name : "written"));
  };
  node.answer("Kv/Batch", results("", "TIMEOUT", "TIMEOUT"), results("BUSY", "", "BUSY"), results("", "", "INVALID"));
  assert.deepEqual(await outcomes("a", "b", "c"), ["written", "written", "NoAnswer"]);
  node.answer("Kv/Batch", results("BUSY", "", "BUSY"), results(""));
  assert.deepEqual(await outcomes("a", "a", "b"), ["Busy", "written", "written"]);
  node.answer("Kv/Batch", results("VALUE_REFUSED", "", "INSPECTOR_FAILED"));
  assert.deepEqual(await outcomes("a", "b", "c"), ["ValueRefused", "written", "InspectorFailed"]);
  node.answer("Kv/Batch", results("VALUE_REFUSED", "TIMEOUT", ""), results(...Array(3).fill("VALUE_REFUSED")));
  assert.deepEqual(await outcomes("a", "b", "c"), ["ValueRefused", "NoAnswer", "written"]);
  node.answer("Kv/Batch", BROKEN, results("VALUE_REFUSED", ""));
  assert.deepEqual(await outcomes("a", "b"), ["NoAnswer", "written"]);
  node.answer("Kv/Batch", results("VALUE_REFUSED", "CLIENT_CLOCK", "CLIENT_CLOCK"), results("", ""));
  assert.deepEqual(await outcomes("a", "b", "b"), ["ValueRefused", "written", "written"]);
  node.answer("Kv/Batch", BROKEN, results("OUTCOME_UNKNOWN", "OUTCOME_UNKNOWN", ""), results(""));
  const repeated = await client.options({ idempotent: true }).batch([..."aba"].map((put) => ({ put, value: "v" })));
  assert.equal(repeated.map((result) => result instanceof errors.OutcomeUnknown).join(), "true,false,false");
  node.answer("Kv/Batch", results("", "TOO_LARGE"));
  await assert.rejects(client.deleteMany(["a", "b"]), { name: "BatchIncomplete", mayHaveHappened: true });
});

test("a plain write stays out of the stream before the upgrade, unless it is idempotent", async () => {
  using node = await FakeNode.start();
  using client = new Client(node.address, PATIENT);
  const requests = node.answer("Kv/Put", refusal("NOT_UPGRADED"), WRITTEN);
  node.pipeline({ written: { acks: 3 } });
  assert.equal((await client.put("k", "v")).acks, 2);
  const sent = requests.map(optionsOf).map(({ retried, requiredLevel }) => `${retried} ${requiredLevel}`);
  assert.deepEqual(sent, ["false 9", "false 0"]);
  const idempotent = client.options({ idempotent: true });
  await eventually("a request has used the stream", async () => (await idempotent.put("k", "v")).acks === 3);
  assert.equal((await client.put("k", "v")).acks, 2);
});

test("plain writes use the stream, and leave it without a retry when its node announces its stop", async () => {
  using node = await FakeNode.start();
  using client = new Client(node.address, PATIENT);
  const requests = node.answer("Kv/Put", WRITTEN);
  const result = (id: bigint) => encoded(kv.SessionResponse, { results: [{ id, written: { acks: 3 } }] });
  const held: bigint[] = [];
  node.handle(
    "Kv/Session",
    (request, call) => {
      for (const { id, put } of kv.SessionRequest.decode(request).operations) {
        if (`${put?.value}` !== "held") call.write(result(id));
        else if (held.push(id) === 1) {
          call.write(encoded(kv.SessionResponse, { stopping: true }));
          // This node answers only when the client has closed its side.
          call.on("end", () => {
            for (const id of held) call.write(result(id));
            call.end();
          });
        }
      }
    },
    encoded(kv.SessionResponse, { welcome: {} }),
  );
  const putAll = async () => {
    await client.put("k", "v");
    return Promise.all([..."abcdefgh"].map((key) => client.put(key, "held")));
  };
  await eventually("writes have used the stream", async () => (await putAll()).every(({ acks }) => acks === 3));
  await client.put("k", "v");
  assert.ok(requests.every((request) => !optionsOf(request).retried));
});

test("a signal ends running and queued calls, and closing leaves a sent write unknown", async () => {
  using node = await FakeNode.start();
  using client = new Client(node.address, PATIENT);
  let received = 0;
  node.handle("Kv/Put", () => received++);
  const session = client.session();
  const stop = new AbortController();
  const aborted = ["a", "b"].map((key) => assert.rejects(session.put(key, "v", { signal: stop.signal }), /enough/));
  await eventually("the first put is sent", () => received === 1);
  await assert.rejects(session.options({ timeoutMs: 1 }).put("k", "v"), { name: "Busy", mayHaveHappened: false });
  stop.abort(new Error("enough"));
  await Promise.all(aborted);
  const unknown = assert.rejects(session.put("c", "v"), errors.NoAnswer);
  await eventually("the session goes on", () => received === 2);
  client.close();
  await unknown;
  await assert.rejects(client.get("k"), errors.Closed);
});

test("createKeyspace with ifNotExists is repeated after an unknown outcome", async () => {
  using node = await FakeNode.start();
  using client = new Client(node.address, PATIENT);
  node.answer("Admin/CreateKeyspace", BROKEN, encoded(admin.KeyspaceResponse, { existed: true }), refusal("EXISTS"));
  assert.equal(await client.createKeyspace("default", { ifNotExists: true }), false);
  await assert.rejects(client.createKeyspace("default", { n: 2, ifNotExists: true }), errors.Exists);
});

test("reads leave the stream after a large answer", async () => {
  using node = await FakeNode.start();
  using client = new Client(node.address, PATIENT);
  const found = { version: { value: Buffer.alloc(100_000) } };
  node.answer("Kv/Get", refusal("NOT_FOUND"));
  node.pipeline({ found });
  const usesStream = async () => (await client.get("k")).exists;
  await eventually("a call follows a read on the stream", async () => (await usesStream()) && !(await usesStream()));
});

test("a delete that a node of the last release marks as overruled fails", async () => {
  using node = await FakeNode.start();
  using client = new Client(node.address, PATIENT);
  node.answer("Kv/Delete", encoded(kv.WriteResponse, { overruled: true }));
  node.answer("Kv/Batch", encoded(kv.BatchResponse, { results: [{ written: { overruled: true } }] }));
  node.answer("Kv/DeleteRange", encoded(kv.DeleteRangeResponse, { count: 1n, overruled: 1n }));
  await assert.rejects(client.delete("k"), errors.DeleteOverruled);
  const incomplete = await client.deleteMany(["k"]).catch((error) => error);
  assert.ok(incomplete.results[0] instanceof errors.DeleteOverruled);
  await assert.rejects(client.deleteRange("k", { prefix: "a" }), errors.DeleteOverruled);
});
