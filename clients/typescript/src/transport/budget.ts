// The retry budget, which keeps a client from multiplying the load of an overloaded cluster.
//
// The Rust client has the same rule and the same constants in `budget.rs`.

import { type MksError, Timeout } from "../errors.js";
import { now } from "../waiting.js";
import { isOverload } from "./failures.js";

/** This many calls earn one retry. */
const CALLS_PER_RETRY = 5;
/** The retries that time earns. One call needs at most four a second, once its pauses have grown. */
const RETRIES_PER_SECOND = 10;
/** The number of retries in a full budget. */
const RESERVE = 100;
/** For this time after a `BUSY`, a timeout counts as a sign of overload, and not as that of a failed node. */
const OVERLOADED_FOR = 1_000;
/** The time that earns one retry. */
const RETRY_COST = 1_000 / RETRIES_PER_SECOND;

/** The retries and hedges that the calls of one client may still send. It is a token bucket. */
export class RetryBudget {
  #fullAt = -Infinity;
  #lastBusy = -Infinity;

  beginCall(): void {
    this.#fullAt -= RETRY_COST / CALLS_PER_RETRY;
  }

  /** Pays for one retry or hedge. Returns false if the budget is used up. */
  take(time = now()): boolean {
    const fullAt = Math.max(this.#fullAt, time) + RETRY_COST;
    if (fullAt > time + RESERVE * RETRY_COST) return false;
    this.#fullAt = fullAt;
    return true;
  }

  /**
   * Whether another attempt may follow `error`. Pays for it if overload is the cause. A timeout alone does not show
   * that, because one frozen node makes thousands of calls late at once.
   */
  allowsAfter(error: MksError, time = now()): boolean {
    if (isOverload(error)) this.#lastBusy = time;
    else if (!(error instanceof Timeout) || time >= this.#lastBusy + OVERLOADED_FOR) return true;
    return this.take(time);
  }
}
