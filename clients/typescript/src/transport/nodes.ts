// The nodes of a client, and their ranking. Requests start the probes, so an idle client sends none.

import { randomInt } from "node:crypto";
import { Closed, type MksError, UnknownKeyspace, Unsupported } from "../errors.js";
import type { Key } from "../generated/mks/v1/kv.js";
import { Recent } from "../recent.js";
import { Flag, now } from "../waiting.js";
import { Windows } from "../windows.js";
import { RetryBudget } from "./budget.js";
import { ClusterClock } from "./clock.js";
import { type Candidates, Discovery } from "./discovery.js";
import { Hedges } from "./hedge.js";
import { Link, PROBE_PERIOD } from "./link.js";
import type { Settings } from "./settings.js";
import { bestFirst, DOWN_AFTER, State } from "./speed.js";

/** A request that waits for a probe ranks the nodes again after at least this time. */
const RANK_AGAIN_AFTER = 2;
/** The number of request ids whose nodes the client remembers, as a node does by default. */
const RECEIVERS_MAX = 65_536;
/** A cluster has at most 256 keyspaces, but their names may keep changing. */
export const KEYSPACES_MAX = 1_024;
/** For this time after its creation, a node that does not know a keyspace is taken to lag behind. */
const KEYSPACE_NEW_FOR = 10_000;
/**
 * The window for the writes of one key. A linearizable key remembers 256 writes. Fewer than twice this many can
 * overtake a write that is stuck, so its retry is still recognized.
 */
const WRITES_MAX = 120;

export class Nodes {
  readonly discovery: Discovery;
  readonly budget = new RetryBudget();
  readonly hedges = new Hedges(this.budget);
  readonly clock = new ClusterClock();
  readonly closed = new Flag();
  readonly writes = new Windows(WRITES_MAX);
  /** The node that got each request id which the caller may send again. */
  readonly receivers = new Recent<string, Link>(RECEIVERS_MAX);
  /** The region that was named with each request id which the caller may send again. */
  readonly namedRegions = new Recent<string, string>(RECEIVERS_MAX);
  /** When this client has created each keyspace. */
  readonly created = new Recent<string, number>(KEYSPACES_MAX);
  /** Whether a write has shown that all nodes recognize the retry of a plain write, and announce their stop. */
  isUpgraded = false;
  /** Until this time, no write asks again whether the cluster is upgraded. */
  notUpgradedUntil = -Infinity;
  readonly #seeds: Link[];
  /** The index of the node that gets requests without known owners. It begins at random, to spread the load. */
  #home: number;

  constructor(settings: Settings) {
    this.#seeds = settings.seeds.map((address) => new Link(address, settings));
    this.#home = randomInt(this.#seeds.length);
    this.discovery = new Discovery(settings, this.#seeds);
  }

  get hasConnected(): boolean {
    return this.#seeds.some((seed) => seed.hasAnswered);
  }

  get best(): Link {
    // There is at least one seed.
    return bestFirst(this.#fromHome(), now(), "near")[0] ?? (this.#seeds[0] as Link);
  }

  /** The owners of the key that are up, or else all nodes. The best one is first. */
  async ranked(key: Key | undefined, timeout: number, signal: AbortSignal | undefined): Promise<Link[]> {
    const owners = key && (await this.discovery.owners(key));
    if (owners) {
      const ranking = await this.#rank(owners, timeout, signal);
      const time = now();
      const up = ranking.filter((link) => link.speed.state(time) === State.Up);
      if (up.length > 0) return up;
    }
    const links = this.#fromHome();
    return links.length === 1 ? links : this.#rank({ links, prefer: "near" }, timeout, signal);
  }

  leave(link: Link): void {
    link.avoid();
    if (this.#fromHome()[0] === link) this.#home++;
  }

  /** Whether another node, or a later attempt, may serve a request in this keyspace. */
  mayServeAfter(error: MksError, keyspace: string): boolean {
    if (error instanceof UnknownKeyspace) return now() - (this.created.get(keyspace) ?? -Infinity) < KEYSPACE_NEW_FOR;
    return error.isTransient || error instanceof Unsupported;
  }

  /** Ends early if the client is closed. */
  async sleep(duration: number, signal: AbortSignal | undefined): Promise<void> {
    await this.closed.wait(duration, signal);
  }

  throwIfClosed(): void {
    if (this.closed.isSet) throw new Closed("the client is closed; create a new one");
  }

  close(): void {
    if (this.closed.isSet) return;
    this.closed.set();
    this.discovery.close();
    for (const seed of this.#seeds) seed.connection.close();
  }

  #fromHome(): Link[] {
    const { links } = this.discovery;
    const at = this.#home % links.length;
    return [...links.slice(at), ...links.slice(0, at)];
  }

  /** If the best node may have frozen, waits until it answers or loses its place. */
  async #rank({ links, prefer }: Candidates, timeout: number, signal: AbortSignal | undefined): Promise<Link[]> {
    const began = now();
    for (let time = began; ; time = now()) {
      const ranking = bestFirst(links, time, prefer);
      const [best] = ranking;
      for (const link of ranking) link.probe(PROBE_PERIOD * (link === best ? 1 : ranking.length));
      const isSuspected = best?.speed.isSuspected(time) && best.speed.state(time) !== State.Down;
      if (!isSuspected || time - began > Math.min(timeout, DOWN_AFTER)) return ranking;
      await best?.probe().wait(Math.max(RANK_AGAIN_AFTER, (time - began) / 8), signal);
    }
  }
}
