// Attempts that don't wait for a slow node. A late read also goes to a second node, and any call that may be
// repeated leaves a frozen one.

import { type Cancel, Flag, now } from "../waiting.js";
import type { RetryBudget } from "./budget.js";
import { Failure, SILENT } from "./failures.js";
import { type Link, PROBE_PERIOD } from "./link.js";
import type { Method } from "./methods.js";
import { DOWN_AFTER, State } from "./speed.js";

/** A read is late after twice the usual time plus this margin. */
const LATE_MARGIN = 10;
const READS_PER_HEDGE = 20;
/** The number of hedges that a client may send before reads have paid for them. */
const HEDGE_BURST = 10;
/** The time between two looks of a waiting call at its node. */
const WATCH_PERIOD = 100;
const FROZEN = new Failure("silent", "the node answers no health check");

/** Starts a probe if the node is suspected to be frozen. */
function isFrozen(link: Link, time: number): boolean {
  if (!link.speed.isSuspected(time)) return false;
  link.probe();
  return link.speed.state(time) === State.Down;
}

/**
 * One attempt of a call that may be repeated. It ends early with an unknown outcome if its node freezes, and `standIn`
 * names another node that answers.
 */
export async function watchedCall<Request, Response>(
  link: Link,
  method: Method<Request, Response>,
  request: Request,
  timeout: number,
  signal: AbortSignal | undefined,
  standIn: (current: Link) => Link | undefined,
): Promise<Response | Failure> {
  const began = now();
  const answered = new Flag();
  let outcome: Response | Failure = SILENT;
  const cancel = link.begin(method, method.encode(request), (answer) => {
    outcome = answer;
    answered.set();
  });
  try {
    while (!(await answered.wait(Math.min(WATCH_PERIOD, began + timeout - now()), signal)) && !answered.isSet) {
      const time = now();
      if (time - began >= timeout) break;
      const hasFrozen = isFrozen(link, time);
      link.probe(PROBE_PERIOD);
      const other = link.speed.isSuspected(time) && standIn(link);
      // A stopping node refuses probes at once, but still answers the writes that it has begun.
      if (other && hasFrozen && time - began >= DOWN_AFTER) return FROZEN;
    }
    return outcome;
  } finally {
    cancel();
  }
}

export class Hedges {
  /** The moving average of the latency of reads. */
  #usual = 0;
  /** The number of reads that have yet to pay for earlier hedges. */
  #spent = 0;
  readonly #budget: RetryBudget;

  constructor(budget: RetryBudget) {
    this.#budget = budget;
  }

  /** One attempt of a read. Only a success of the second node counts, so a hedge never fails a read. */
  async read<Request, Response>(
    [first, second]: [Link, Link],
    method: Method<Request, Response>,
    request: Request,
    timeout: number,
    signal: AbortSignal | undefined,
  ): Promise<Response | Failure> {
    const began = now();
    const remaining = () => began + timeout - now();
    const encoded = method.encode(request);
    const answered = new Flag();
    let outcome: Response | Failure = SILENT;
    const ask = (link: Link) =>
      link.begin(method, encoded, (answer) => {
        const isServed = !(answer instanceof Failure) || answer.detail?.reason === "NOT_FOUND";
        if (answered.isSet || (link === second && !isServed)) return;
        outcome = answer;
        answered.set();
      });
    const cancelFirst = ask(first);
    let cancelSecond: Cancel | undefined;
    try {
      let wait = this.#lateAfter(second.speed.delay(began));
      while (!(await answered.wait(Math.min(wait, remaining()), signal)) && remaining() > 0) {
        if (!cancelSecond && this.#mayHedge(first, second)) cancelSecond = ask(second);
        wait = DOWN_AFTER;
      }
      // The limit keeps a few very late reads from delaying the next hedges.
      this.#usual += (Math.min(now() - began, this.#lateAfter(0)) - this.#usual) / 16;
      this.#spent = Math.max(0, this.#spent - 1);
      return outcome;
    } finally {
      cancelFirst();
      cancelSecond?.();
    }
  }

  /** A hedge to another site can't win before its own round trip, `secondDelay`, has passed. */
  #lateAfter(secondDelay: number): number {
    return Math.max(2 * this.#usual, Math.min(secondDelay, DOWN_AFTER)) + LATE_MARGIN;
  }

  #mayHedge(first: Link, second: Link): boolean {
    const time = now();
    const hasFrozen = isFrozen(first, time);
    if (second.speed.state(time) === State.Down) return false;
    // Leaving a node that answers nothing at all is a failover, and needs no budget.
    if (hasFrozen) return true;
    if (this.#spent + READS_PER_HEDGE > HEDGE_BURST * READS_PER_HEDGE) return false;
    this.#spent += READS_PER_HEDGE;
    return this.#budget.take(time);
  }
}
