// What a client knows of the cluster's time. A node judges the retry of a plain write by the time in its request id,
// and by the latest write that the client had seen.

export class ClusterClock {
  /** The highest timestamp of the writes that nodes have acknowledged. */
  lastSeen = 0n;
  #offset = 0;

  /** In Unix milliseconds. */
  now(): number {
    return Date.now() + this.#offset;
  }

  noteWritten(timestamp: bigint | undefined): void {
    if (timestamp !== undefined && timestamp > this.lastSeen) this.lastSeen = timestamp;
  }

  /** The node's time counts as that of its answer's arrival, as nodes tolerate a late clock best. */
  correct(clockMs: number): void {
    this.#offset = clockMs - Date.now();
    this.lastSeen = 0n;
  }
}
