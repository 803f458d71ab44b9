import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { Client } from "mks-client";
import { eventually, PATIENT, test } from "./cluster.js";
import { admin, BROKEN, encoded, FakeNode, kv, refusal } from "./fake-node.js";

/** Node i + 1 is in `regions[i]`, or "gone". Returns the list that collects the node and the region of each get. */
function form(nodes: FakeNode[], regions: string[], dead = ""): string[] {
  const requests: string[] = [];
  const all = nodes.map(({ address }, at) => ({ node: at + 1, clientAddress: address, region: regions[at] }));
  const members = all.filter(({ region }) => region !== "gone").map((one) => ({ ...one, alive: one.region !== dead }));
  const ranges = [{ owners: members.map(({ node }) => node).reverse() }];
  for (const [at, node] of nodes.entries()) {
    node.answer("Admin/Identity", encoded(admin.IdentityResponse, { cluster: "ours", node: at + 1 }));
    node.answer("Admin/Members", encoded(admin.MembersResponse, { members }));
    node.answer("Admin/Ring", encoded(admin.RingResponse, { partitions: 1, ranges }));
    node.handle("Kv/Get", (request, call) => {
      requests.push(`${at + 1} ${kv.GetRequest.decode(request).options?.region}`);
      call.write(encoded(kv.GetResponse, {}), () => call.end());
    });
  }
  return requests;
}

test("a client stays in the region of its first address that answers, or in the configured one", async () => {
  using dead = await FakeNode.start();
  using eu = await FakeNode.start();
  using us = await FakeNode.start();
  const requests = form([eu, us], ["eu", "us"]);
  dead[Symbol.dispose]();
  for (const [addresses, region, expected] of [
    [[dead.address, eu.address, us.address], undefined, "1 eu"],
    [[us.address, eu.address], undefined, "2 us"],
    [[eu.address], "us", "2 us"],
  ] as const) {
    using client = new Client(addresses, { ...PATIENT, region });
    for (let i = 0; i < 5; i++) await client.get("k");
    assert.deepEqual(new Set(requests.splice(0)), new Set([expected]));
    await client.options({ region: "all" }).get("k");
    assert.deepEqual(requests.splice(0), [`${expected[0]} all`]);
  }
  using mistyped = new Client(eu.address, { ...PATIENT, region: "ap" });
  await assert.rejects(mistyped.get("k"), { name: "Invalid", message: /no region "ap"/ });
  assert.throws(() => new Client(eu.address, { region: "all" }), TypeError);
});

test("a client fails while its region is down, and moves when that is removed", async () => {
  using eu = await FakeNode.start();
  using us = await FakeNode.start();
  const requests = form([eu, us], ["eu", "us"]);
  using client = new Client(eu.address, PATIENT);
  await eventually("the client knows its region", async () => (await client.get("k")) && client.region === "eu");
  eu[Symbol.dispose]();
  await assert.rejects(client.options({ timeoutMs: 1_500 }).get("k"), { message: /no node of region "eu"/ });
  assert.ok(requests.every((request) => request.startsWith("1")));
  const later = form([eu, us], ["gone", "us"]);
  await client.get("k");
  assert.deepEqual(later, ["2 us"]);
});

test("a client uses its fallback while no node of its region is alive", async () => {
  using eu = await FakeNode.start();
  using us = await FakeNode.start();
  const requests = form([eu, us], ["eu", "us"], "eu");
  using client = new Client(us.address, { ...PATIENT, region: "eu", fallbackRegion: "us" });
  await client.get("k");
  assert.deepEqual(requests, ["2 us"]);
  const later = form([eu, us], ["eu", "us"]);
  await eventually("the client is back", async () => (await client.get("k")) && later.includes("1 eu"));
});

test("a write that is refused for a removed region continues in another", async () => {
  using eu = await FakeNode.start();
  using us = await FakeNode.start();
  form([eu, us], ["eu", "us"]);
  using client = new Client([eu.address, us.address], PATIENT);
  await client.get("k");
  form([eu, us], ["gone", "us"]);
  eu.answer("Kv/Put", refusal("INVALID", "any text", kv.ErrorCause.ERROR_CAUSE_UNKNOWN_REGION));
  const puts = us.answer("Kv/Put", encoded(kv.WriteResponse, {}));
  await client.put("k", "v");
  assert.equal(kv.PutRequest.decode(puts[0]).options?.region, "us");
});

test("all attempts of a write name one region, and none if another may have got an earlier attempt", async () => {
  using one = await FakeNode.start();
  using other = await FakeNode.start();
  form([one, other], ["eu", "us"]);
  const applied = one.answer("Kv/Apply", BROKEN, encoded(kv.ApplyResponse, {}));
  using client = new Client([one.address, other.address], PATIENT);
  await client.apply("k", "add 1");
  const requestId = kv.ApplyRequest.decode(applied[0]).options?.requestId.toString("hex");
  await client.apply("k", "add 1", { requestId });
  await client.apply("k", "add 1", { requestId: randomUUID() });
  const regions = applied.map((request) => kv.ApplyRequest.decode(request).options?.region);
  assert.deepEqual(regions, ["eu", "eu", "eu", ""]);
});

test("a client names no region in a cluster without regions", async () => {
  using node = await FakeNode.start();
  const requests = form([node], [""]);
  using client = new Client(node.address, { ...PATIENT, region: "eu" });
  await client.get("k");
  assert.deepEqual([requests, client.region], [["1 "], undefined]);
});
