import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { Client } from "mks-client";
import { partitionOf } from "../node_modules/mks-client/dist/transport/ring.js";
import { bestFirst, Speed } from "../node_modules/mks-client/dist/transport/speed.js";
import { eventually, PATIENT, test } from "./cluster.js";
import { admin, encoded, FakeNode, kv } from "./fake-node.js";

const found = (text: string) => encoded(kv.GetResponse, { version: { value: Buffer.from(text) } });

test("keys are in the partitions that the test vectors name", async () => {
  for (const one of JSON.parse(readFileSync("../../tests/clients/routing.json", "utf8"))) {
    assert.equal(await partitionOf(Buffer.from(one.partition_key), one.keyspace_id, one.partitions), one.partition);
  }
});

test("a request goes to its owner, but not to another cluster at the owner's address", async () => {
  using seed = await FakeNode.start();
  using owner = await FakeNode.start();
  const ranges = [{ first: 189, last: 189, owners: [1], next: [2], cutOver: true }];
  seed.answer("Admin/Ring", encoded(admin.RingResponse, { partitions: 256, ranges }));
  seed.answer(
    "Admin/Members",
    encoded(admin.MembersResponse, { members: [{ node: 2, clientAddress: owner.address }] }),
  );
  seed.answer("Admin/Identity", encoded(admin.IdentityResponse, { cluster: "ours", node: 1 }));
  seed.answer("Kv/Get", found("seed"));
  owner.answer("Kv/Get", found("owner"));
  const identities = ["theirs", "ours"].map((cluster) => encoded(admin.IdentityResponse, { cluster, node: 2 }));
  const asked = owner.answer("Admin/Identity", ...identities);
  using client = new Client(seed.address, PATIENT);
  using unrouted = new Client(seed.address, { ...PATIENT, route: false });
  await eventually("the owner answers", async () => {
    assert.equal((await unrouted.get("user:42")).text, "seed");
    return (await client.get("user:42")).text === "owner";
  });
  assert.ok(asked.length >= 2);
});

test("a late read is answered by a second node while the first one still has it", async () => {
  using one = await FakeNode.start();
  using other = await FakeNode.start();
  let first: { cancelled: boolean } | undefined;
  for (const node of [one, other]) {
    node.handle("Kv/Get", (_, call) => {
      if (first) call.write(found(first.cancelled ? "retried" : "hedged"), () => call.end());
      first ??= call;
    });
  }
  using client = new Client([one.address, other.address], { ...PATIENT, attemptTimeoutMs: 3_000 });
  // After a pause of the machine, the second node may count as down for one read.
  await eventually("a read is hedged", async () => {
    first = undefined;
    return (await client.get("k")).text === "hedged";
  });
  await eventually("the first call is cancelled", () => first?.cancelled === true);
});

test("nodes are ranked by state, delay, peak and distance", async () => {
  const node = (name: string, roundTrips: number[], answer = { isReady: true, peerDelay: 0 }) => {
    const speed = new Speed();
    for (const [at, roundTrip] of roundTrips.entries()) {
      speed.beginProbe(at * 250, 0);
      speed.endProbe(at * 250 + roundTrip, answer);
    }
    return { name, speed };
  };
  const nodes = [
    node("frozen", [1]),
    node("unready", [1], { isReady: false, peerDelay: 0 }),
    node("cut-off", [1], { isReady: true, peerDelay: 10_000 }),
    node("slow", [100]),
    node("unsteady", [1, 200, 1]),
    node("far", Array(8).fill(5)),
    node("near", Array(8).fill(1)),
  ];
  nodes[0].speed.beginProbe(500, 0);
  const names = (list: typeof nodes) => list.map(({ name }) => name);
  assert.deepEqual(names(bestFirst(nodes, 2_000, "near")), names(nodes).reverse());
  assert.equal(bestFirst(nodes, 2_000, "first")[0].name, "far");
});
