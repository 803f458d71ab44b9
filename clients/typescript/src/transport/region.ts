// The region of a client, and which addresses lead there.

import type { MemberStatus } from "../generated/mks/v1/admin.js";
import { parseAddress } from "./settings.js";

/** The region that a client stays in: the configured one, or that of its first address that answers. */
export class Home {
  /** The region that all requests of the client name, if the caller can rely on that. */
  readonly fixed: string;
  /** Empty in a cluster without regions, and while the client does not know its region. */
  name: string;
  /** Whether the name is configured, and the cluster has not had such a region yet. */
  isMissing = false;
  readonly #configured: string;
  readonly #fallback: string;
  /** The region that the client returns to, while it uses its fallback. */
  #left = "";
  readonly #seeds: readonly string[];
  #regions = new Map<bigint | undefined, string>();
  #advertised = new Map<string, bigint>();
  readonly #answered = new Map<string, bigint>();

  constructor(seeds: readonly string[], configured: string, fallback: string) {
    this.#seeds = seeds;
    this.#configured = configured;
    this.#fallback = fallback;
    this.fixed = fallback ? "" : configured;
    this.name = configured;
  }

  get hasRegions(): boolean {
    return this.#regions.size > 0;
  }

  /** The addresses that get no requests. Their nodes can report that the region was removed. */
  get abroad(): string[] {
    return [...new Set([...this.#seeds, ...this.#advertised.keys()])].filter((address) => !this.allows(address));
  }

  allows(address: string): boolean {
    return !this.hasRegions || this.#regionAt(address) === this.name;
  }

  includes({ region }: MemberStatus): boolean {
    return !this.hasRegions || region === this.name;
  }

  takeMembers(members: MemberStatus[]): void {
    const regions = new Map(members.filter(({ region }) => region).map(({ node, region }) => [node, region]));
    const exists = (name: string) => [...regions.values()].includes(name);
    if (exists(this.#left)) this.name = this.#left;
    if (regions.size === 0) {
      this.name = "";
      this.isMissing = false;
    } else if (this.isMissing || !this.hasRegions) {
      this.name = this.#configured;
      this.isMissing = this.name !== "" && !exists(this.name);
    } else if (!exists(this.name)) {
      this.name = "";
    }
    const isDead = exists(this.name) && !members.some(({ region, alive }) => alive && region === this.name);
    this.#left = isDead && exists(this.#fallback) ? this.name : "";
    if (this.#left) this.name = this.#fallback;
    this.#regions = regions;
    this.#advertised = new Map();
    // A node may have the address of the dead one that it replaces.
    for (const { node, clientAddress } of members.toSorted((a, b) => Number(a.alive) - Number(b.alive))) {
      const address = parseAddress(clientAddress);
      if (address) this.#advertised.set(address.text, node);
    }
  }

  /** Asks the seeds for their nodes, as far as needed. If none answers, the region is that of the node `source`. */
  async place(nodeAt: (seed: string) => Promise<bigint | undefined>, source: bigint): Promise<void> {
    if (!this.hasRegions) return;
    const unplaced = this.#seeds.filter((seed) => !this.name || !this.#regionAt(seed));
    for (const [seed, answer] of unplaced.map((seed) => [seed, nodeAt(seed)] as const)) {
      const node = await answer;
      if (node !== undefined) this.#answered.set(seed, node);
      if (this.name) continue;
      this.name = this.#regions.get(node) ?? "";
      if (this.name) return;
    }
    this.name ||= this.#regions.get(source) ?? [...this.#regions.values()][0] ?? "";
  }

  /** A seed may differ from the address that its node advertises. */
  #regionAt(address: string): string | undefined {
    return this.#regions.get(this.#answered.get(address)) ?? this.#regions.get(this.#advertised.get(address));
  }
}
