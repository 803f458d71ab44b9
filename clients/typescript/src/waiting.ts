// Timers and queues that an `AbortSignal` ends. All times are in milliseconds.

/** Node.js runs a timer with a longer delay at once. */
export const TIMER_MAX = 2 ** 31 - 1;
const PAUSE_MIN = 20;
const PAUSE_MAX = 500;

export type Cancel = () => void;

export const nothing = (): void => {};
export const now = (): number => performance.now();

/**
 * Calls `action` after a delay, but not before the event loop has read its sockets. Otherwise a busy program would take
 * answers for lost that have long arrived.
 */
export function after(delay: number, action: () => void): Cancel {
  let immediate: NodeJS.Immediate | undefined;
  const expire = () => {
    immediate = setImmediate(action);
  };
  const timer = setTimeout(expire, Math.max(1, Math.min(Math.ceil(delay), TIMER_MAX)));
  return () => {
    clearTimeout(timer);
    clearImmediate(immediate);
  };
}

const abortActions = new WeakMap<AbortSignal, Set<() => void>>();

/** All requests with one signal share a listener, because Node.js warns about more than ten. */
export function onAbort(signal: AbortSignal | undefined, action: () => void): Cancel {
  if (!signal) return nothing;
  const actions = abortActions.get(signal) ?? new Set();
  if (!abortActions.has(signal)) {
    abortActions.set(signal, actions);
    signal.addEventListener("abort", runAbortActions, { once: true });
  }
  actions.add(action);
  return () => actions.delete(action);
}

function runAbortActions(this: AbortSignal): void {
  for (const action of abortActions.get(this) ?? []) action();
}

/** An event that happens once. */
export class Flag {
  #isSet = false;
  readonly #waiting = new Set<() => void>();

  get isSet(): boolean {
    return this.#isSet;
  }

  set(): void {
    this.#isSet = true;
    for (const wake of this.#waiting) wake();
  }

  /** Returns false after `timeout`. Throws the reason of `signal` if that aborts first. */
  wait(timeout: number, signal?: AbortSignal): Promise<boolean> {
    return new Promise((resolve, reject) => {
      if (this.#isSet) return resolve(true);
      signal?.throwIfAborted();
      const wake = () => {
        this.#waiting.delete(wake);
        cancelTimer();
        cancelAbort();
        if (signal?.aborted) reject(signal.reason);
        else resolve(this.#isSet);
      };
      const cancelTimer = after(timeout, wake);
      const cancelAbort = onAbort(signal, wake);
      this.#waiting.add(wake);
    });
  }
}

/** Admits a limited number of holders, in the order of their arrival. */
export class Semaphore {
  #free: number;
  readonly #waiting = new Set<Flag>();

  constructor(holdersMax: number) {
    this.#free = holdersMax;
  }

  /** Returns false after `timeout`. */
  async acquire(timeout: number, signal?: AbortSignal): Promise<boolean> {
    if (this.#free > 0) {
      this.#free--;
      return true;
    }
    const admitted = new Flag();
    this.#waiting.add(admitted);
    try {
      await admitted.wait(timeout, signal);
      return admitted.isSet;
    } catch (reason) {
      if (admitted.isSet) this.release();
      throw reason;
    } finally {
      this.#waiting.delete(admitted);
    }
  }

  release(): void {
    const [next] = this.#waiting;
    if (next) {
      this.#waiting.delete(next);
      next.set();
    } else {
      this.#free++;
    }
  }
}

/** Random pauses that double. */
export class Backoff {
  #pause = PAUSE_MIN;

  next(): number {
    const pause = this.#pause;
    this.#pause = Math.min(2 * pause, PAUSE_MAX);
    return (pause * (1 + Math.random())) / 2;
  }
}
