// Chooses the node for each attempt of a request.
//
// A paused machine still accepts connections, and may run a request much later. So a node that has not answered
// recently must pass a health check before it gets a request. Until then, the client can safely try another node.

import { debuglog } from "node:util";
import { quoted } from "../entries.js";
import * as errors from "../errors.js";
import type { Key } from "../generated/mks/v1/kv.js";
import { Backoff, now } from "../waiting.js";
import type { RetryBudget } from "./budget.js";
import { isOverload } from "./failures.js";
import { type Link, PROBE_PERIOD, PROBE_TIMEOUT } from "./link.js";
import type { Nodes } from "./nodes.js";
import { State } from "./speed.js";

/** The time for a health check. It doubles with each round over all nodes, so that a slow link works too. */
const FIRST_CHECK_TIMEOUT = 1_000;
/** An attempt with less time than this would only turn a clear error into an unknown outcome. */
const ATTEMPT_MIN = 100;

const debug = debuglog("mks-client");

interface Needs {
  timeout: number;
  signal: AbortSignal | undefined;
  /** The first round goes to the owners of this key. */
  key?: Key;
  /** Each round begins with this node. */
  first?: Link;
  /** Pays for the retries instead of the budget of the client. */
  budget?: RetryBudget;
}

/** Goes round the nodes for one request, until its time is over or the retry budget is used up. */
export class Search {
  readonly #nodes: Nodes;
  readonly #needs: Needs;
  readonly #end: number;
  readonly #budget: RetryBudget;
  readonly #backoff = new Backoff();
  readonly #failures = new Map<Link, errors.MksError>();
  #round: Link[] | undefined;
  #checkTimeout = FIRST_CHECK_TIMEOUT;
  #wasSilent = false;
  #refusal: errors.MksError | undefined;
  /** The error of the latest attempt, until the next one is paid for. */
  #unpaid: errors.MksError | undefined;

  constructor(nodes: Nodes, needs: Needs) {
    this.#nodes = nodes;
    this.#needs = needs;
    this.#end = now() + needs.timeout;
    this.#budget = needs.budget ?? nodes.budget;
    this.#budget.beginCall();
  }

  get remaining(): number {
    return this.#end - now();
  }

  /** The node that follows in this round. */
  get second(): Link | undefined {
    return this.#round?.find((link) => this.#nodes.discovery.home.allows(link.address));
  }

  /** The node for the next attempt. Throws the most telling error so far if there is no further attempt. */
  async next(): Promise<Link> {
    const { discovery } = this.#nodes;
    for (;;) {
      this.#throwIfOver();
      if (this.#unpaid) await this.#payForRetry(this.#unpaid);
      const link = this.#round?.shift();
      if (!link) {
        this.#round = await this.#nextRound();
        continue;
      }
      if (!discovery.home.allows(link.address)) continue;
      if (!(link.isTrusted || (await this.#passesCheck(link))) || !discovery.isUsable(link)) continue;
      this.#throwIfOver();
      if (discovery.located.isSet) {
        discovery.refresh("regular");
        return link;
      }
      await this.#locate(link);
    }
  }

  /**
   * A node besides `current` that answers, if there is time for another attempt. Starts the probes for that. If no node
   * answers, the fault may be the client's own, and the running attempt is the best hope.
   */
  standIn(current: Link): Link | undefined {
    if (this.remaining < 2 * ATTEMPT_MIN) return undefined;
    const { discovery } = this.#nodes;
    for (const link of [...(this.#round ?? []), ...discovery.links]) {
      // A large write can delay the probes of every node that gets it. So the last node keeps it.
      if (link === current || this.#failures.has(link) || !discovery.isUsable(link)) continue;
      link.probe(PROBE_PERIOD);
      if (link.speed.state(now()) !== State.Down) return link.isTrusted ? link : undefined;
    }
    return undefined;
  }

  /** Notes an attempt after which another one may succeed. */
  failed(link: Link, error: errors.MksError): void {
    debug("an attempt through %s failed with %s: %s", link.address, error.name, error.message);
    this.#failures.set(link, error);
    this.#unpaid = error;
    if (error.reason) this.#refusal = error;
    // A client above its rate limit must slow down, and not try every node. A restore closes all nodes alike.
    if (error instanceof errors.RateLimited || error instanceof errors.Restoring) this.#round = [];
    else this.#nodes.leave(link);
  }

  async #payForRetry(error: errors.MksError): Promise<void> {
    this.#unpaid = undefined;
    if (!this.#budget.allowsAfter(error)) throw error;
    // The end of a round has a pause of its own.
    if (isOverload(error) && this.#round?.length) await this.#backOff();
  }

  #backOff(): Promise<void> {
    return this.#nodes.sleep(Math.min(this.#backoff.next(), this.remaining), this.#needs.signal);
  }

  #throwIfOver(): void {
    this.#needs.signal?.throwIfAborted();
    this.#nodes.throwIfClosed();
    if (this.remaining <= Math.max(0, Math.min(ATTEMPT_MIN, this.#needs.timeout / 2))) throw this.#error();
  }

  async #passesCheck(link: Link): Promise<boolean> {
    // The other nodes of this round must get their share of a short timeout.
    const timeout = Math.min(this.#checkTimeout, this.remaining / (this.second ? 2 : 1));
    const failure = await link.check(timeout, this.#needs.signal);
    if (!failure) return true;
    this.#wasSilent ||= failure.kind === "silent";
    this.failed(link, failure.toError(link.address));
    return false;
  }

  /** Waits for the first refresh, because the link may lead to another region. It then gets its turn again. */
  async #locate(link: Link): Promise<void> {
    const { discovery } = this.#nodes;
    discovery.refresh("regular", link);
    await discovery.located.wait(Math.min(this.#checkTimeout, this.remaining / 2), this.#needs.signal);
    discovery.located.set();
    this.#round?.unshift(link);
  }

  async #nextRound(): Promise<Link[]> {
    const { key, first, signal } = this.#needs;
    if (this.#round) await this.#pause();
    const ranking = await this.#nodes.ranked(this.#round ? undefined : key, this.remaining / 4, signal);
    return first ? [first, ...ranking.filter((link) => link !== first)] : ranking;
  }

  async #pause(): Promise<void> {
    // If no connection has ever worked, the likely cause is a wrong address or certificate. Waiting won't help.
    const isMisconfigured = !this.#nodes.hasConnected && !this.#wasSilent;
    if (isMisconfigured || this.#isUnsupported()) throw this.#error();
    if (!this.#refusal || this.#refusal instanceof errors.Invalid) this.#nodes.discovery.refresh("early");
    const { isMissing, name } = this.#nodes.discovery.home;
    if (isMissing) {
      throw new errors.Invalid(
        `the cluster has no region ${quoted(name)}, and nothing was changed; see \`mks region list\``,
      );
    }
    await this.#backOff();
    this.#checkTimeout = Math.min(2 * this.#checkTimeout, PROBE_TIMEOUT);
  }

  #isUnsupported(): boolean {
    const { links } = this.#nodes.discovery;
    return links.length > 0 && links.every((link) => this.#failures.get(link) instanceof errors.Unsupported);
  }

  #error(): errors.MksError {
    if (this.#refusal) return this.#refusal;
    const causes = [...this.#failures.values()].map((error) => error.message).join("; ");
    const Class = this.#isUnsupported() ? errors.Unsupported : errors.Unreachable;
    const { hasRegions, name } = this.#nodes.discovery.home;
    if (hasRegions && name) {
      return new Class(
        `no node of region ${quoted(name)} could serve the request, and nothing was changed. ` +
          `The client does not ask other regions: ${causes || "none has answered in time"}`,
      );
    }
    return new Class(
      `no node could serve the request, and nothing was changed: ${causes || "the timeout is too short"}`,
    );
  }
}
