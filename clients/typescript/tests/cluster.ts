// Real nodes on loopback. `MKS_BIN` names the binary, and the working directory is clients/typescript.

import assert from "node:assert/strict";
import { type ChildProcess, execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, openSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test as nodeTest } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { Client, type KeyspaceSettings } from "mks-client";

export const WAIT_MAX = 120_000;
/** Timeouts of a client that a busy machine does not reach. */
export const PATIENT = { timeoutMs: WAIT_MAX, attemptTimeoutMs: WAIT_MAX };
/** The project in which the package is installed. */
export const PROJECT = fileURLToPath(new URL("..", import.meta.url));
export const SCRATCH = mkdtempSync(join(tmpdir(), "mks typescript "));
const BINARY = process.env.MKS_BIN ?? assert.fail("MKS_BIN must name the binary mks");
/** Child processes must not see the settings of the developer's own cluster. */
const ENVIRONMENT = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith("MKS_")));

const processes: ChildProcess[] = [];
process.on("exit", () => {
  for (const child of processes) child.kill("SIGKILL");
  rmSync(SCRATCH, { recursive: true, force: true, maxRetries: 5 });
});
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));

export function test(claim: string, body: () => Promise<void>): void {
  void nodeTest(claim, { timeout: 3 * WAIT_MAX }, body);
}

export async function eventually(what: string, holds: () => Promise<boolean> | boolean): Promise<void> {
  const end = Date.now() + WAIT_MAX;
  while (!(await holds())) {
    assert.ok(Date.now() < end, `waited in vain until ${what}`);
    await sleep(30);
  }
}

export function run(program: string, words: string[], variables: NodeJS.ProcessEnv = {}, cwd = PROJECT) {
  return promisify(execFile)(program, words, { cwd, env: { ...ENVIRONMENT, ...variables }, timeout: 2 * WAIT_MAX });
}

/** Runs a program that has `Client`, and returns what it prints. It must end by itself, and without a warning. */
export async function runScript(script: string, variables: NodeJS.ProcessEnv): Promise<string> {
  const words = ["--input-type=module", "--eval", `import { Client } from "mks-client"; ${script}`];
  const { stdout, stderr } = await run(process.execPath, words, variables);
  assert.equal(stderr, "");
  return stdout.trim();
}

/** A network in 127.0.0.0/8 that no other test run uses while this process lives. */
async function reserveNetwork(): Promise<string> {
  for (let number = 1; number < 250; number++) {
    const reservation = createServer().listen(7400, `127.254.${number}.254`).unref();
    if (await once(reservation, "listening").catch(() => false)) return `127.254.${number}`;
  }
  assert.fail("no free loopback network is left");
}

export class Cluster {
  readonly addresses: string[];

  private constructor(
    readonly directory: string,
    readonly hosts: string[],
    private readonly isSecure: boolean,
  ) {
    this.addresses = hosts.map((host) => `${host}:7400`);
  }

  static async start(count: number, { secure = false } = {}): Promise<Cluster> {
    const network = await reserveNetwork();
    const hosts = Array.from({ length: count }, (_, at) => `${network}.${at + 1}`);
    const cluster = new Cluster(join(SCRATCH, network), hosts, secure);
    const nodes = hosts.map((host, at) => `--node=${at + 1}=${host}`);
    await run(BINARY, ["cert", "init", cluster.directory, "--in-place", ...nodes]);
    await Promise.all(hosts.map((host, at) => cluster.startNode(host, join(cluster.directory, `node-${at + 1}`))));
    return cluster;
  }

  async mks(...words: string[]): Promise<string> {
    const credentials = this.isSecure ? ["--certs", join(this.directory, "admin")] : [];
    return (await run(BINARY, ["--addr", this.addresses.join(), ...credentials, ...words])).stdout.trim();
  }

  private async startNode(host: string, directory: string): Promise<void> {
    const config = join(directory, "mks.toml");
    // Few partitions make scans and watches cheap.
    const text = readFileSync(config, "utf8").replace("[cluster]\n", "$&partition_bits = 3\n");
    writeFileSync(config, this.isSecure ? text : text.split("[tls]")[0]);
    const log = openSync(join(directory, "log"), "a");
    const node = spawn(BINARY, ["start", "--config", config], { env: ENVIRONMENT, stdio: ["ignore", log, log] });
    node.unref();
    processes.push(node);
    await eventually("the node is ready", async () => {
      assert.equal(node.exitCode, null, readFileSync(join(directory, "log"), "utf8"));
      return (await fetch(`http://${host}:7402/ready`).catch(() => undefined))?.ok ?? false;
    });
  }
}

let shared: Promise<Cluster> | undefined;
let keyspaces = 0;

/** Three nodes that all tests share. */
export function sharedCluster(): Promise<Cluster> {
  shared ??= Cluster.start(3);
  return shared;
}

/** A client of a new keyspace in the shared cluster. */
export async function newKeyspace(settings: KeyspaceSettings = {}, keyspace = `k${++keyspaces}`): Promise<Client> {
  const client = new Client((await sharedCluster()).addresses, { keyspace, ...PATIENT });
  await client.createKeyspace(keyspace, { ...settings, ifNotExists: true });
  return client;
}
