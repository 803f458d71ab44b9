// Follows the members, the ring and the keyspaces. Any node serves any key, so a stale route only costs one hop.
// Requests start each refresh, so an idle client sends nothing. They wait only to learn the client's region.

import type { KeyspaceResponse, MemberStatus, RingResponse } from "../generated/mks/v1/admin.js";
import type { Key } from "../generated/mks/v1/kv.js";
import { Flag, now } from "../waiting.js";
import { Failure } from "./failures.js";
import { Link, PROBE_TIMEOUT } from "./link.js";
import { Admin, type Method } from "./methods.js";
import { Home } from "./region.js";
import { ownersByPartition, partitionOf } from "./ring.js";
import { type Address, parseAddress, type Settings } from "./settings.js";
import { bestFirst, type Prefer } from "./speed.js";

const REFRESH_PERIOD = 3_000;
/** The time between refreshes while requests fail, or name a keyspace that the client does not know. */
const EARLY_REFRESH_PERIOD = 500;
/** The time that a seed gets to name its node, before the next one decides the client's region. */
const PLACE_TIMEOUT = 2_000;

/** Nodes that could get a request. */
export interface Candidates {
  links: Link[];
  prefer: Prefer;
}

export class Discovery {
  readonly home: Home;
  /** Is set when requests need not wait to learn whether the cluster has regions. */
  readonly located = new Flag();
  readonly #settings: Settings;
  readonly #seeds: readonly Link[];
  #cluster = "";
  #ring: RingResponse | undefined;
  #owners: bigint[][] = [];
  #keyspaces = new Map<string | undefined, KeyspaceResponse>();
  #members = new Map<bigint, Link>();
  /** The links besides the seeds, by their addresses. That of a former member stays until its calls have ended. */
  readonly #found = new Map<string, Link>();
  /** For each link, the number of its lost connections when it last led to the right node. */
  #confirmed = new WeakMap<Link, number>();
  readonly #confirming = new Set<Link>();
  #refreshed = -Infinity;
  #isRefreshing = false;
  #isOn: boolean;
  #lacksMembers = false;
  /** How many refreshes have asked another region. Its nodes take turns. */
  #visits = 0;

  constructor(settings: Settings, seeds: readonly Link[]) {
    this.#settings = settings;
    this.#seeds = seeds;
    this.#isOn = settings.routes;
    this.home = new Home(
      seeds.map((seed) => seed.address),
      settings.region,
      settings.fallbackRegion,
    );
    // A single address can't lead to the wrong region.
    if (!settings.routes || (seeds.length === 1 && !settings.region)) this.located.set();
  }

  /** The seeds, followed by the other members that may get requests. */
  get links(): Link[] {
    return [...new Set([...this.#seeds, ...this.#members.values()])].filter((link) => this.isUsable(link));
  }

  /** Behind a tunnel or NAT, or after a restart, an advertised address may lead to a node of another cluster. */
  isUsable(link: Link): boolean {
    if (!this.home.allows(link.address)) return false;
    return this.#seeds.includes(link) || this.#confirmed.get(link) === link.connection.sockets.losses;
  }

  /** True unless the ring has shown that the keyspace is not linearizable. */
  mayBeLinearizable(name: string): boolean {
    const definition = this.#keyspaces.get(name)?.keyspace;
    return !definition || Boolean(definition.linearizable);
  }

  async owners(key: Key): Promise<Candidates | undefined> {
    const { id = 0, keyspace } = this.#keyspaces.get(key.keyspace) ?? {};
    if (!keyspace) {
      this.refresh("early");
      return undefined;
    }
    const partition = await partitionOf(key.partitionKey, id, this.#owners.length);
    const links = (this.#owners[partition] ?? [])
      .slice(0, keyspace.n)
      .map((node) => this.#members.get(node))
      .filter((link): link is Link => link !== undefined && this.isUsable(link));
    // Nodes forward a linearizable request to its first owner.
    return { links, prefer: keyspace.linearizable ? "first" : "near" };
  }

  /** Starts a refresh in the background if one is due. It asks `source`, or else the best node. */
  refresh(when: "early" | "regular", source?: Link): void {
    const period = when === "early" ? EARLY_REFRESH_PERIOD : REFRESH_PERIOD;
    if (!this.#isOn || now() - this.#refreshed < period || !this.#seeds.some((seed) => seed.hasAnswered)) return;
    this.#refreshed = now();
    // This must not depend on the fetch, because all seeds may have left the cluster.
    this.#confirmMembers();
    const link = !this.#isRefreshing && (source ?? this.#nextSource());
    if (!link) return;
    this.#isRefreshing = true;
    void this.#fetch(link).finally(() => {
      this.#isRefreshing = false;
      this.located.set();
    });
  }

  close(): void {
    this.#isOn = false;
    for (const link of this.#found.values()) link.connection.close();
  }

  /** If the client's region was removed, none of its nodes is left to say so. So other regions get a turn. */
  #nextSource(): Link | undefined {
    const [best] = bestFirst(this.links, now(), "near");
    const abroad = !best || this.#lacksMembers ? this.home.abroad : [];
    const address = parseAddress(abroad[this.#visits % abroad.length] ?? "");
    this.#lacksMembers = !address;
    if (!address) return best;
    this.#visits++;
    return this.#settings.allows(address) ? this.#linkTo(address) : best;
  }

  async #fetch(link: Link): Promise<void> {
    // Requests may never probe this node, and the next refresh must avoid it if it has failed.
    link.probe();
    const [identity, listed, members] = await Promise.all([
      ask(link, Admin.identity, {}),
      ask(link, Admin.listKeyspaces, {}),
      ask(link, Admin.members, {}),
    ]);
    if (!identity?.cluster || !listed || !members) return;
    const isSameCluster = identity.cluster === this.#cluster;
    if (!isSameCluster && !this.#seeds.includes(link) && !this.home.allows(link.address)) return;
    this.#lacksMembers = false;
    this.home.takeMembers(members.members);
    this.located.set();
    await this.home.place((seed) => this.#nodeAt(seed, identity.cluster), identity.node);
    const known = isSameCluster && this.#ring?.change === undefined ? this.#ring : undefined;
    const isCurrent = listed.keyspaces.some(({ epoch }) => epoch === known?.epoch);
    const ring = isCurrent ? known : await ask(link, Admin.ring, { key: undefined });
    if (!ring || !this.#isOn) return;
    if (!isSameCluster) this.#confirmed = new WeakMap();
    this.#cluster = identity.cluster;
    this.#ring = ring;
    this.#owners = ownersByPartition(ring);
    this.#keyspaces = new Map(listed.keyspaces.map((one) => [one.keyspace?.name, one]));
    this.#setMembers(members.members.filter((member) => this.home.includes(member)));
    this.#confirmMembers();
  }

  async #nodeAt(seed: string, cluster: string): Promise<bigint | undefined> {
    const link = this.#seeds.find(({ address }) => address === seed);
    const identity = link && (await ask(link, Admin.identity, {}, PLACE_TIMEOUT));
    return identity?.cluster === cluster ? identity.node : undefined;
  }

  #linkTo(address: Address): Link {
    const seed = this.#seeds.find((link) => link.address === address.text);
    const link = seed ?? this.#found.get(address.text) ?? new Link(address, this.#settings);
    if (!seed) this.#found.set(address.text, link);
    return link;
  }

  #setMembers(members: MemberStatus[]): void {
    this.#members = new Map();
    for (const { node, clientAddress } of members) {
      const address = parseAddress(clientAddress);
      if (address && this.#settings.allows(address)) this.#members.set(node, this.#linkTo(address));
    }
    const current = new Set(this.#members.values());
    for (const link of this.#found.values()) {
      if (current.has(link) || !link.connection.isIdle) continue;
      link.connection.close();
      this.#found.delete(link.address);
    }
  }

  #confirmMembers(): void {
    for (const link of this.#members.values()) {
      if (!this.isUsable(link) && !this.#confirming.has(link)) void this.#confirm(link);
    }
  }

  async #confirm(link: Link): Promise<void> {
    this.#confirming.add(link);
    const { losses } = link.connection.sockets;
    const identity = await ask(link, Admin.identity, {});
    if (identity?.cluster === this.#cluster && this.#members.get(identity.node) === link) {
      this.#confirmed.set(link, losses);
    }
    this.#confirming.delete(link);
  }
}

async function ask<Request, Response>(
  link: Link,
  method: Method<Request, Response>,
  request: Request,
  timeout = PROBE_TIMEOUT,
) {
  const answer = await link.call(method, request, timeout);
  return answer instanceof Failure ? undefined : answer;
}
