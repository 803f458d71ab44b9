// A connection to one node, with what its calls and probes have shown. A probe is a gRPC health check.

import { after, type Cancel, Flag, now } from "../waiting.js";
import { Connection, type Done } from "./connection.js";
import { Failure, SILENT } from "./failures.js";
import { HEALTH_CHECK, Kv, type Method } from "./methods.js";
import { IDLE_AFTER, OPERATION_BYTES_MAX, Pipeline } from "./pipeline.js";
import type { Address, Settings } from "./settings.js";
import { BULK_BYTES, BULK_FOR, Speed } from "./speed.js";

/** The time between probes of the best node. All other nodes together get about as many probes. */
export const PROBE_PERIOD = 250;
export const PROBE_TIMEOUT = 4_000;
/** A node gets a request without a health check for this time after its last answer. */
const TRUSTED_FOR = 1_000;
const PEER_DELAY_HEADER = "mks-peer-delay-us";

export class Link {
  readonly address: string;
  readonly connection: Connection;
  readonly speed = new Speed();
  hasAnswered = false;
  #trustedUntil = -Infinity;
  #probed = new Flag();
  #probeFailure: Failure | undefined;
  #pipeline: Pipeline | undefined;
  #pipelineOpened = -Infinity;
  #pipelineWanted = -Infinity;
  /** Large answers would delay all results behind them, also the renewal of a lock. */
  #pipelineAvoidedUntil = -Infinity;

  constructor(address: Address, settings: Settings) {
    this.address = address.text;
    this.connection = new Connection(address, settings, (bytes) => this.speed.carries(now(), bytes));
  }

  get isTrusted(): boolean {
    return now() < this.#trustedUntil;
  }

  /** Notes that the node could not serve a request. */
  avoid(): void {
    this.#trustedUntil = -Infinity;
    this.speed.failed(now());
  }

  /** Starts a probe, unless one is running or has ended within `period`. Returns the end of the latest probe. */
  probe(period = 0): Flag {
    if (!this.speed.beginProbe(now(), period)) return this.#probed;
    this.#probed = new Flag();
    const ended: Done<{ isReady: boolean }> = (answer, headers) => {
      cancelTimer();
      cancelCall();
      const isReady = !(answer instanceof Failure) && answer.isReady;
      const peerDelay = Number(headers?.get(PEER_DELAY_HEADER)[0]) / 1_000 || 0;
      this.#probeFailure = answer instanceof Failure && !answer.isAnswer ? answer : undefined;
      if (this.#probeFailure) this.#trustedUntil = -Infinity;
      this.speed.endProbe(now(), this.#probeFailure ? undefined : { isReady, peerDelay });
      this.#probed.set();
    };
    const cancelTimer = after(PROBE_TIMEOUT, () => ended(SILENT));
    const cancelCall = this.begin(HEALTH_CHECK, HEALTH_CHECK.encode(), ended);
    return this.#probed;
  }

  /** Waits for a probe. Returns its failure, unless the node has answered. */
  async check(timeout: number, signal: AbortSignal | undefined): Promise<Failure | undefined> {
    return (await this.probe().wait(timeout, signal)) ? this.#probeFailure : SILENT;
  }

  async call<Request, Response>(
    method: Method<Request, Response>,
    request: Request,
    timeout: number,
    signal?: AbortSignal,
  ): Promise<Response | Failure> {
    const answered = new Flag();
    let outcome: Response | Failure = SILENT;
    const cancel = this.begin(method, method.encode(request), (answer) => {
      outcome = answer;
      answered.set();
    });
    try {
      await answered.wait(timeout, signal);
      return outcome;
    } finally {
      cancel();
    }
  }

  /** Starts a call that has no time limit. After its cancellation, `done` is not called. */
  begin<Response>(method: Method<never, Response>, request: Uint8Array, done: Done<Response>): Cancel {
    const time = now();
    this.speed.sent(time);
    this.speed.carries(time, request.length);
    let isRunning = true;
    const cancel = this.#send(method, request, (answer, headers) => {
      if (!isRunning) return;
      isRunning = false;
      if (!(answer instanceof Failure) || answer.isAnswer) {
        this.hasAnswered = true;
        this.#trustedUntil = now() + TRUSTED_FOR;
        this.speed.answered();
      }
      const bytes = answer instanceof Failure ? 0 : (method.valueBytes?.(answer) ?? 0);
      if (bytes > BULK_BYTES) this.#pipelineAvoidedUntil = now() + BULK_FOR;
      done(answer, headers);
    });
    return () => {
      if (!isRunning) return;
      isRunning = false;
      cancel();
    };
  }

  #send<Response>(method: Method<never, Response>, request: Uint8Array, done: Done<Response>): Cancel {
    const slot = request.length <= OPERATION_BYTES_MAX && method.session;
    const pipeline = slot && this.#openPipeline();
    return pipeline ? pipeline.call(slot, request, done) : this.connection.unary(method, request, done);
  }

  /** The pipeline if it is open. One is opened in the background when requests follow each other closely. */
  #openPipeline(): Pipeline | undefined {
    const time = now();
    if (time < this.#pipelineAvoidedUntil) return undefined;
    const isOpen = this.#pipeline?.state === "open";
    if (isOpen && !this.#pipeline?.isSpent(time)) return this.#pipeline;
    const isBusy = time - this.#pipelineWanted < IDLE_AFTER;
    this.#pipelineWanted = time;
    if (isOpen || (isBusy && this.#pipeline?.state !== "connecting" && time - this.#pipelineOpened > IDLE_AFTER)) {
      const stream = this.connection.duplex(Kv.session);
      this.#pipeline = stream && new Pipeline(stream, () => this.avoid());
      this.#pipelineOpened = time;
    }
    return undefined;
  }
}
