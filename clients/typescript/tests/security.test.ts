import assert from "node:assert/strict";
import { once } from "node:events";
import { cpSync, readFileSync, truncateSync } from "node:fs";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";
import { join } from "node:path";
import { pipeline } from "node:stream";
import { Client, type ClientOptions, errors } from "mks-client";
import { Cluster, eventually, PATIENT, runScript, SCRATCH, test } from "./cluster.js";

let started: Promise<Cluster> | undefined;

function secureCluster(): Promise<Cluster> {
  started ??= Cluster.start(1, { secure: true });
  return started;
}

test("a certificate and a token have the rights of their users", async () => {
  const cluster = await secureCluster();
  const ca = join(cluster.directory, "ca.crt");
  await cluster.mks("role", "grant", "reader", "read:default");
  await cluster.mks("user", "add", "report", "--role", "reader");
  const token = await cluster.mks("token", "create", "report");
  using admin = new Client(cluster.addresses, { tls: { directory: join(cluster.directory, "admin") }, ...PATIENT });
  await admin.put("k", "v");
  using reader = new Client(cluster.addresses, {
    tls: { ca: readFileSync(ca) },
    token: `\ufeff${token}\r\n`,
    ...PATIENT,
  });
  for (let read = 0; read < 10; read++) assert.equal((await reader.get("k")).text, "v");
  assert.equal((await reader.scan().toArray()).length, 1);
  await assert.rejects(reader.delete("k"), errors.Forbidden);
  const variables = { MKS_ADDR: cluster.addresses.join(), MKS_CA: ca, MKS_TOKEN: token };
  assert.equal(await runScript('console.log((await new Client().get("k")).text)', variables), "v");
});

test("missing and wrong credentials are told apart", async () => {
  const {
    directory,
    hosts: [host],
  } = await secureCluster();
  const tls = { ca: join(directory, "ca.crt") };
  // The node's certificate does not name the address of this relay.
  const otherHost = host.replace(/\d+$/, "99");
  const relay = createServer((socket) => pipeline(socket, connect(7400, host), socket, () => {}));
  await once(relay.listen(7400, otherHost).unref(), "listening");
  const cases: [string, ClientOptions, RegExp][] = [
    [host, {}, /TlsRequired.*pass tls/],
    [host, { tls }, /Unauthenticated/],
    [host, { tls, token: "wrong" }, /Unauthenticated/],
    [host, { tls: {} }, /Unreachable.*certificate/],
    [otherHost, { tls }, /Unreachable.*does not match/],
  ];
  for (const [address, options, expected] of cases) {
    using client = new Client(address, { ...options, attemptTimeoutMs: PATIENT.attemptTimeoutMs });
    const error = await client.put("k", "v").catch((error) => error);
    assert.match(String(error), expected);
    assert.equal(error.mayHaveHappened, false);
  }
});

test("a new connection uses the present files, or the last ones that were whole", async () => {
  const cluster = await secureCluster();
  const [host] = cluster.hosts;
  const [foreign, directory] = ["foreign", "renewed"].map((name) => join(SCRATCH, name));
  await cluster.mks("cert", "init", foreign, "--in-place", `--node=1=${host}`);
  cpSync(join(foreign, "admin"), directory, { recursive: true });
  const sockets: Socket[] = [];
  const relay = createServer((socket) => {
    sockets.push(socket);
    pipeline(socket, connect(7400, host), socket, () => {});
  });
  await once(relay.listen(0, host).unref(), "listening");
  const address = `${host}:${(relay.address() as AddressInfo).port}`;
  using client = new Client(address, { tls: { directory }, route: false, ...PATIENT });
  await assert.rejects(client.get("k"), /Unreachable.*certificate/);
  const connects = () => eventually("the client connects", () => client.get("k").then(Boolean, () => false));
  for (const file of ["ca.crt", "tls.crt", "tls.key"]) {
    cpSync(join(cluster.directory, "admin"), directory, { recursive: true });
    await connects();
    truncateSync(join(directory, file), 100);
    for (const socket of sockets.splice(0)) socket.destroy();
    await connects();
  }
});
