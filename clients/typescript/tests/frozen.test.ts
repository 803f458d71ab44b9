// Requests that are in flight when their node freezes. No attempt reaches its timeout, so speed decides no test.

import assert from "node:assert/strict";
import { once } from "node:events";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { Client, errors } from "mks-client";
import { eventually, PATIENT, test } from "./cluster.js";
import { admin, encoded, FakeNode, kv, refusal } from "./fake-node.js";

const WRITES = {
  Put: kv.PutRequest,
  Delete: kv.DeleteRequest,
  Apply: kv.ApplyRequest,
  Batch: kv.BatchRequest,
  DeleteRange: kv.DeleteRangeRequest,
};
const KEYSPACES = [
  { name: "plain" },
  { name: "counters", dataType: "pn-counter" },
  { name: "linearizable", linearizable: true },
].map((keyspace) => ({ keyspace }));

/** Two nodes and their client. The node that gets the first write holds it until `wake`. */
class Scene {
  readonly client: Client;
  readonly writes: { node: FakeNode; options: kv.WriteOptions | undefined }[] = [];
  readonly lookups: FakeNode[] = [];
  held: { cancelled: boolean } | undefined;
  /** Which nodes answer no probe after the first write. */
  freezes: "none" | "holder" | "all" = "holder";
  refused = "";
  wake = () => {};

  private constructor(
    readonly nodes: FakeNode[],
    keyspace: string,
  ) {
    const addresses = nodes.map(({ address }) => address);
    this.client = new Client(addresses, { ...PATIENT, keyspace, route: false });
    for (const node of nodes) this.#serve(node);
  }

  static async start(keyspace: string): Promise<Scene> {
    return new Scene([await FakeNode.start(), await FakeNode.start()], keyspace);
  }

  get other(): FakeNode | undefined {
    return this.nodes.find((node) => node !== this.writes[0].node);
  }

  /** Waits for longer than a write needs to leave its node. A slow machine only makes this check weaker. */
  async assertStays(write: Promise<unknown>): Promise<void> {
    await eventually("a node has the write", () => this.held !== undefined);
    await sleep(1_600);
    this.wake();
    await write;
    assert.equal(this.writes.length, 1);
  }

  [Symbol.dispose](): void {
    this.client.close();
    for (const node of this.nodes) node[Symbol.dispose]();
  }

  #serve(node: FakeNode): void {
    node.handle("Admin/ListKeyspaces", (_, call) => {
      this.lookups.push(node);
      call.write(encoded(admin.ListKeyspacesResponse, { keyspaces: KEYSPACES }), () => call.end());
    });
    for (const [method, type] of Object.entries(WRITES)) {
      const answer = method === "Batch" ? encoded(kv.BatchResponse, { results: [{ written: {} }] }) : Buffer.of();
      node.handle(`Kv/${method}`, (request, call) => {
        const succeed = () => call.write(answer, () => call.end());
        if (this.writes.push({ node, options: type.decode(request).options }) > 1) {
          return this.refused === method ? call.emit("error", refusal("FORBIDDEN")) : succeed();
        }
        this.held = call;
        this.wake = succeed;
        for (const one of this.nodes)
          one.answersProbes = this.freezes === "none" || (this.freezes === "holder" && one !== node);
      });
    }
  }
}

test("a write leaves a frozen node", async () => {
  const cases: [string, (client: Client) => Promise<unknown>][] = [
    ["counters", (client) => client.apply("k", "add 1")],
    ["counters", (client) => client.delete("k")],
    ["linearizable", (client) => client.put("k", "v")],
    ["plain", (client) => client.putMany([["k", "v"]])],
    ["plain", (client) => client.put("k", "v")],
  ];
  for (const [keyspace, write] of cases) {
    using scene = await Scene.start(keyspace);
    await write(scene.client);
    const [attempt, retry] = scene.writes;
    assert.ok(retry.node === scene.other);
    assert.deepEqual(retry.options?.requestId, attempt.options?.requestId);
    assert.equal(scene.writes.map(({ options }) => options?.retried).join(), "false,true");
    assert.equal(scene.lookups.length, 0);
    await eventually("the first call is cancelled", () => scene.held?.cancelled === true);
  }
});

test("a getMany and the lookup of a data type leave a frozen node", async () => {
  const reads: [string, Uint8Array, (client: Client) => Promise<unknown>][] = [
    ["Kv/GetMany", encoded(kv.GetManyResponse, { results: [{ found: {} }] }), (client) => client.getMany(["k"])],
    ["Admin/ListKeyspaces", Buffer.of(), (client) => client.counter("k").value()],
  ];
  for (const [method, answer, read] of reads) {
    using scene = await Scene.start("counters");
    for (const node of scene.nodes) {
      node.answer("Kv/View", refusal("NOT_FOUND"));
      node.handle(method, (_, call) => {
        if (scene.held) return call.write(answer, () => call.end());
        scene.held = call;
        node.answersProbes = false;
      });
    }
    await read(scene.client);
    await eventually("the first call is cancelled", () => scene.held?.cancelled === true);
  }
});

test("a refused retry does not hide the attempt that has left a frozen node", async () => {
  using scene = await Scene.start("counters");
  scene.refused = "Apply";
  await assert.rejects(scene.client.apply("k", "add 1"), { name: "NoAnswer", mayHaveHappened: true });
  assert.equal(scene.writes.length, 2);
});

test("a range delete waits for its frozen node", async () => {
  using scene = await Scene.start("linearizable");
  await scene.assertStays(scene.client.options({ idempotent: true }).deleteRange("k", { all: true }));
});

test("a write stays with a slow node that answers probes, and with a frozen one if no other answers", async () => {
  for (const freezes of ["none", "all"] as const) {
    using scene = await Scene.start("counters");
    scene.freezes = freezes;
    await scene.assertStays(scene.client.apply("k", "add 1"));
  }
});

test("a signal or closing ends a write that waits for a frozen node", async () => {
  for (const isAborted of [true, false]) {
    using scene = await Scene.start("plain");
    scene.freezes = "all";
    const stop = new AbortController();
    const write = scene.client.put("k", "v", { signal: stop.signal });
    const ended = isAborted ? assert.rejects(write, /enough/) : assert.rejects(write, errors.NoAnswer);
    await eventually("a node has the write", () => scene.held !== undefined);
    if (isAborted) stop.abort(new Error("enough"));
    else scene.client.close();
    await ended;
    await eventually("the call is cancelled", () => scene.held?.cancelled === true);
  }
});

test("the client gives up a handshake that gets no answer, and keeps a connection that has one", async () => {
  using node = await FakeNode.start();
  node.answer("Kv/Get", refusal("NOT_FOUND"));
  const sockets: Socket[] = [];
  const handshakes = [0, 0];
  /** Passes connections on to the node, except for the first `hung` ones. */
  const relay = async (hung: number) => {
    const server = createServer((near) => {
      sockets.push(near.on("error", () => {}));
      near.once("readable", () => {
        if (near.readableLength === 0 || handshakes[hung]++ < hung) return;
        const far = connect(Number(node.address.split(":")[1]), "127.0.0.1").on("error", () => {});
        sockets.push(far);
        near.pipe(far).pipe(near);
      });
    });
    await once(server.listen(0, "127.0.0.1").unref(), "listening");
    return new Client(`127.0.0.1:${(server.address() as AddressInfo).port}`, { ...PATIENT, route: false });
  };
  using healthy = await relay(0);
  using hanging = await relay(1);
  for (const client of [healthy, hanging, healthy]) assert.equal((await client.get("k")).exists, false);
  for (const socket of sockets) socket.destroy();
  assert.deepEqual(handshakes, [1, 2]);
});
