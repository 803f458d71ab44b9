import assert from "node:assert/strict";
import { once } from "node:events";
import { cpSync, readFileSync, writeFileSync } from "node:fs";
import { type AddressInfo, connect, createServer } from "node:net";
import { join } from "node:path";
import { Worker } from "node:worker_threads";
import { newKeyspace, PATIENT, PROJECT, run, runScript, SCRATCH, sharedCluster, test } from "./cluster.js";

const COMMON_JS = `import { Client, errors } from "mks-client";
import("mks-client").then((esm) => console.log(esm.Client === Client, esm.errors === errors)); // prints: true true`;

test("in a new project, the programs of the manual pass tsc --strict and print what it says", async () => {
  const manual = readFileSync("../../docs/clients/typescript.md", "utf8");
  const [cart, ...rest] = [...manual.matchAll(/^```ts\n(.*?)^```/gms)].map(([, code]) => code);
  assert.ok(cart.trim().split("\n").length <= 20);
  const programs = { "cart.mts": cart, "rest.mts": rest.join(""), "required.cts": COMMON_JS };

  const project = join(SCRATCH, "shop");
  for (const file of ["package.json", "package-lock.json", "mks-client.tgz"]) {
    cpSync(join(PROJECT, file), join(project, file));
  }
  await run("npm", ["ci", "--prefer-offline", "--ignore-scripts", "--no-audit", "--no-update-notifier"], {}, project);
  for (const [file, code] of Object.entries(programs)) {
    writeFileSync(join(project, file), code.replace("Client()", `Client(undefined, ${JSON.stringify(PATIENT)})`));
  }
  const flags = ["--strict", "--module", "nodenext", "--lib", "es2022", "--skipDefaultLibCheck"];
  await run("node_modules/.bin/tsc", [...flags, ...Object.keys(programs)], {}, project);

  const MKS_ADDR = (await sharedCluster()).addresses.join();
  for (const [file, code] of Object.entries(programs)) {
    const stdout = [...code.matchAll(/\/\/ prints: (.*)/g)].map(([, line]) => `${line}\n`).join("");
    const printed = await run(process.execPath, [file.replace(/ts$/, "js")], { MKS_ADDR, FORCE_COLOR: "0" }, project);
    assert.equal(printed.stdout, stdout);
  }
});

test("the package has the version of the nodes", async () => {
  const { version } = JSON.parse(readFileSync("package.json", "utf8"));
  assert.equal(version, /^version = "(.*)"/m.exec(readFileSync("../../Cargo.toml", "utf8"))?.[1]);
});

test("neither an idle client nor a closed one keeps its process alive", async () => {
  using _ = await newKeyspace({ linearizable: true }, "locks");
  // Like a frozen node, this server accepts connections and never ends a handshake.
  await using frozen = createServer((socket) => socket.resume().on("error", () => {})).listen(0, "127.0.0.1");
  await once(frozen, "listening");
  const script = `
    const options = ${JSON.stringify({ ...PATIENT, keyspace: "locks" })};
    const [idle, closed] = [new Client(undefined, options), new Client(undefined, options)];
    const { signal } = new AbortController();
    await Promise.all(Array.from({ length: 20 }, () => idle.get("k", { signal })));
    const lock = await closed.lock("exit", { ttlMs: 3_600_000 });
    await closed.watch({ key: "k" }).next();
    closed.close();
    const stuck = new Client("127.0.0.1:${(frozen.address() as AddressInfo).port}", { tls: {}, timeoutMs: 500 });
    console.log(lock.held, await stuck.get("k").catch((error) => error.name));
    stuck.close();`;
  assert.equal(await runScript(script, { MKS_ADDR: (await sharedCluster()).addresses.join() }), "false Unreachable");
});

test("a program exits after closing its client, although one address of the name never answers", async () => {
  const [host] = (await sharedCluster()).hosts;
  const silent = host.replace(/\d+$/, "98");
  // This server accepts nothing. When its queue is full, the kernel ignores further connections.
  await using server = new Worker(
    `require("node:net").createServer().listen({ host: "${silent}", port: 7400, backlog: 1 }, () => {
      require("node:worker_threads").parentPort.postMessage("listening");
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0);
    })`,
    { eval: true },
  );
  await once(server, "message");
  const queued = [1, 2].map(() => connect(7400, silent).on("error", () => {}));
  await Promise.all(queued.map((socket) => once(socket.unref(), "connect")));
  const script = `
    import dns from "node:dns";
    const addresses = ["${silent}", "${host}"].map((address) => ({ address, family: 4 }));
    dns.promises.lookup = async () => addresses;
    dns.lookup = (name, options, done) => done(null, addresses);
    const client = new Client("nodes.invalid", ${JSON.stringify({ ...PATIENT, route: false })});
    await client.get("k");
    client.close();
    for (let turn = 0; turn < 10; turn++) await new Promise(setImmediate);
    console.log(process.getActiveResourcesInfo().includes("ConnectWrap"));
    process.exit();`;
  assert.equal(await runScript(script, {}), "false");
});
