// Iterates over a range, a scan or a watch. Each answer has a token, with which any node continues after a failure.

import { RetryBudget } from "../transport/budget.js";
import { Failure } from "../transport/failures.js";
import type { Link } from "../transport/link.js";
import type { Method } from "../transport/methods.js";
import { Search } from "../transport/search.js";
import { onAbort } from "../waiting.js";
import type { Scope } from "./scope.js";

/** For at least this time the client tries to continue a stream that has begun. */
const RESUME_TIMEOUT_MIN = 60_000;
/** A stream that breaks after each message must not become a busy loop. */
const REOPEN_PAUSE = 50;

export interface Page<T> {
  items: Iterable<T>;
  /** Continues behind these items. */
  token: Buffer;
}

/** Yields the pages that no earlier call has yielded. It must end when the scope's signal aborts. */
export type Pages<T> = (scope: Scope) => AsyncIterable<Page<T>>;

/** An iterator that fetches its items as needed. After an error, iterating again continues where it stopped. */
export class Cursor<T> implements AsyncIterableIterator<T> {
  readonly #scope: Scope;
  readonly #pages: Pages<T>;
  readonly #closing = new AbortController();
  #items: AsyncGenerator<T, undefined> | undefined;
  #token: Buffer;

  constructor(scope: Scope, token: Buffer, pages: Pages<T>) {
    this.#scope = scope;
    this.#token = token;
    this.#pages = pages;
  }

  /**
   * Pass this as `token` to continue in another cursor or process. Some items may then come again.
   *
   * The token moves on when the next item is asked for, so it never covers an item that is still being handled.
   * It is undefined before the first page is done, and at the end of a range or a scan.
   */
  get token(): Buffer | undefined {
    return this.#token.length > 0 ? this.#token : undefined;
  }

  next(): Promise<IteratorResult<T, undefined>> {
    this.#items ??= this.#read();
    return this.#items.next();
  }

  /** Collects all remaining items. */
  async toArray(): Promise<T[]> {
    const items = [];
    for await (const item of this) items.push(item);
    return items;
  }

  /** Ends the iteration without an error, also while a loop waits in it. Leaving a loop does so too. */
  close(): void {
    this.#closing.abort();
    void this.#items?.return(undefined);
  }

  async return(): Promise<IteratorResult<T, undefined>> {
    this.close();
    return { done: true, value: undefined };
  }

  [Symbol.asyncIterator](): this {
    return this;
  }

  [Symbol.dispose](): void {
    this.close();
  }

  async *#read(): AsyncGenerator<T, undefined> {
    const { signal } = this.#closing;
    const callerSignal = this.#scope.signal;
    const cancelAbort = onAbort(callerSignal, () => this.#closing.abort());
    try {
      callerSignal?.throwIfAborted();
      for await (const { items, token } of this.#pages({ ...this.#scope, signal })) {
        for (const item of items) {
          signal.throwIfAborted();
          yield item;
        }
        this.#token = token;
      }
    } catch (error) {
      this.#items = undefined;
      callerSignal?.throwIfAborted();
      if (!signal.aborted) throw error;
    } finally {
      cancelAbort();
    }
  }
}

/**
 * Yields the responses of a stream, and opens it again when it breaks. The caller keeps `request` up to date.
 * `beforeOpen` runs when a node has been chosen.
 */
export async function* resuming<Request, Response>(
  { nodes, keyspace, timeoutMs, signal }: Scope,
  method: Method<Request, Response>,
  request: Request,
  beforeOpen?: () => void,
): AsyncGenerator<Response, never> {
  let search: Search | undefined = new Search(nodes, { timeout: timeoutMs, signal });
  for (;;) {
    const link: Link = await search.next();
    signal?.throwIfAborted();
    beforeOpen?.();
    const stream = link.connection.stream(method, request);
    const cancelAbort = onAbort(signal, stream.cancel);
    let answer: Response | Failure;
    try {
      for (answer = await stream.read(); !(answer instanceof Failure); answer = await stream.read()) {
        search = undefined;
        // A client that only watches must learn of new members too.
        nodes.discovery.refresh("regular");
        yield answer;
      }
    } finally {
      cancelAbort();
      stream.cancel();
    }
    signal?.throwIfAborted();
    const error = answer.toError(link.address);
    if (!nodes.mayServeAfter(error, keyspace)) throw error;
    const timeout = Math.max(timeoutMs, RESUME_TIMEOUT_MIN);
    // Other calls must not use up the retries with which a stream resumes.
    search ??= new Search(nodes, { timeout, signal, budget: new RetryBudget() });
    search.failed(link, error);
    await nodes.sleep(REOPEN_PAUSE, signal);
  }
}
