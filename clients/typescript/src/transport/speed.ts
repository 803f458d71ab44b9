// Estimates how soon nodes will answer, from probes and from unanswered calls. All times are in milliseconds.
//
// The latency of requests is no input to the ranking, because it depends on their keys, values and plugins.
// docs/design/clients.md has the rules, which all clients share.

/** A node that leaves a probe unanswered for this time is down. */
export const DOWN_AFTER = 1_000;
/** Delays that differ by less than this are the jitter of a loaded machine. */
const JITTER = 15;
/** A probe says nothing about its node after this time. */
const STALE_AFTER = 1_000;
/** The most that a node's delay to its peers counts. That delay grows without end if they are all down. */
const PEER_DELAY_MAX = 500;
/** A node that was 200 ms late is avoided for about 8 s. */
const PEAK_HALF_LIFE = 2_000;
/** How long a node is avoided after it could not serve a request. */
const FAILING_FOR = 2_000;
/** For a time after a message of this size, probes are taken to wait behind such messages. */
export const BULK_BYTES = 64 << 10;
export const BULK_FOR = 1_000;
/** The lowest round trip of this many probes is the length of the link. */
const DISTANCE_PROBES = 8;
/** A link that is this much longer than the shortest one, and a quarter more, leads to another zone. */
const ZONE_MARGIN = 0.75;

/** The highest delay that is as good as `delay`. */
const tolerated = (delay: number) => 1.5 * delay + JITTER;

export interface ProbeAnswer {
  isReady: boolean;
  /** The round trip from the node to its nearest peer. */
  peerDelay: number;
}

/** Whether a node can serve requests. The best state comes first. */
export enum State {
  Up,
  /** The node's first probe is late. */
  Connecting,
  /** The node is not ready, or could not serve a recent request. */
  Failing,
  Down,
}

/** What probes and calls have shown about one node. */
export class Speed {
  #probeBegan = Infinity;
  #probeEnded = -Infinity;
  #answer: ProbeAnswer | undefined;
  #answeredProbes = 0;
  #roundTrip = 0;
  #peerDelay = 0;
  #peak = 0;
  #least = Infinity;
  /** When the first call or probe after the node's last answer was sent. */
  #silentSince = Infinity;
  #failingUntil = -Infinity;
  #bulkUntil = -Infinity;

  sent(now: number): void {
    this.#silentSince = Math.min(this.#silentSince, now);
  }

  answered(): void {
    this.#silentSince = Infinity;
  }

  failed(now: number): void {
    this.#failingUntil = now + FAILING_FOR;
  }

  carries(now: number, bytes: number): void {
    if (bytes > BULK_BYTES) this.#bulkUntil = now + BULK_FOR;
  }

  /** Returns false if a probe is running, or has ended within `period`. */
  beginProbe(now: number, period: number): boolean {
    if (this.#probeBegan < Infinity || now - this.#probeEnded < period) return false;
    this.#probeBegan = now;
    return true;
  }

  /** `answer` is undefined if the connection has failed. */
  endProbe(now: number, answer: ProbeAnswer | undefined): void {
    this.#peak *= 0.5 ** ((now - this.#probeEnded) / PEAK_HALF_LIFE);
    if (answer) {
      const took = now - this.#probeBegan;
      this.#roundTrip = this.#answer && now < this.#bulkUntil ? Math.min(took, this.#roundTrip) : took;
      this.#peerDelay = Math.min(answer.peerDelay, PEER_DELAY_MAX);
      this.#least = Math.min(this.#least, took);
      this.#answeredProbes++;
      // The first probe of a connection includes its handshakes.
      if (this.#answer) this.#peak = Math.min(Math.max(this.#peak, this.#roundTrip + this.#peerDelay), DOWN_AFTER);
    }
    this.#answer = answer;
    this.#probeEnded = now;
    this.#probeBegan = Infinity;
  }

  /** Whether the node may have frozen: it has answered no recent probe, or nothing since a call that is late. */
  isSuspected(now: number): boolean {
    return now - this.#silentSince > tolerated(this.#roundTrip) || now - this.#probeEnded > STALE_AFTER;
  }

  state(now: number): State {
    const waited = now - this.#probeBegan;
    if (waited >= DOWN_AFTER || (!this.#answer && this.#probeEnded > -Infinity)) return State.Down;
    if (!this.#answer && waited > JITTER) return State.Connecting;
    return now < this.#failingUntil || this.#answer?.isReady === false ? State.Failing : State.Up;
  }

  /** The round trip to the node, plus that to its nearest peer. */
  delay(now: number): number {
    const waited = now < this.#bulkUntil ? 0 : now - this.#probeBegan;
    return Math.max(this.#roundTrip, waited) + this.#peerDelay;
  }

  /** The highest recent delay. It shows a node that is slow only at times. */
  get peak(): number {
    return this.#peak;
  }

  /** The round trip without any queue or pause. Undefined until enough probes were answered. */
  get distance(): number | undefined {
    return this.#answeredProbes >= DISTANCE_PROBES ? this.#least : undefined;
  }
}

/** Which of several fast nodes is best: one in the client's zone, or the first of the list. */
export type Prefer = "near" | "first";

/** Sorts nodes by their speeds. Equal nodes keep their order. */
export function bestFirst<Node extends { speed: Speed }>(nodes: readonly Node[], now: number, prefer: Prefer): Node[] {
  const speeds = nodes.map((node) => node.speed);
  const bestState = least(speeds, (one) => one.state(now));
  const usable = speeds.filter((one) => one.state(now) === bestState);
  const delayMax = tolerated(least(usable, (one) => one.delay(now)));
  const fast = usable.filter((one) => one.delay(now) <= delayMax);
  const peakMax = tolerated(least(fast, (one) => Math.max(one.peak, one.delay(now))));
  const steady = fast.filter((one) => one.peak <= peakMax);
  const nearest = prefer === "near" ? least(steady, (one) => one.distance ?? Infinity) : Infinity;
  const isFar = (one: Speed) => (one.distance ?? 0) > 1.25 * nearest + ZONE_MARGIN;
  return nodes.toSorted(
    ({ speed: a }, { speed: b }) =>
      a.state(now) - b.state(now) ||
      Math.max(a.delay(now), delayMax) - Math.max(b.delay(now), delayMax) ||
      Math.max(a.peak, peakMax) - Math.max(b.peak, peakMax) ||
      Number(isFar(a)) - Number(isFar(b)),
  );
}

function least(speeds: Speed[], measure: (speed: Speed) => number): number {
  return speeds.reduce((lowest, speed) => Math.min(lowest, measure(speed)), Infinity);
}
