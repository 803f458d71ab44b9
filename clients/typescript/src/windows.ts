// Queues the requests of one client that would harm each other if all ran at once.

import { Flag } from "./waiting.js";

/** The requests of one name that have not ended, by their numbers. One that has to wait has a flag. */
interface Line {
  first: number;
  next: number;
  places: Map<number, Flag | undefined>;
}

export interface Place {
  /** Undefined if the request was admitted at once. */
  readonly admitted: Flag | undefined;
  /** How many places lie between this request and the oldest one that has not ended. */
  ahead(): number;
  leave(): void;
}

/** A sliding window for each name: a request is admitted when fewer than `width` places are ahead of it. */
export class Windows {
  readonly #width: number;
  readonly #lines = new Map<string, Line>();

  constructor(width: number) {
    this.#width = width;
  }

  join(name: string): Place {
    const line: Line = this.#lines.get(name) ?? { first: 0, next: 0, places: new Map() };
    const number = line.next++;
    const admitted = number - line.first < this.#width ? undefined : new Flag();
    line.places.set(number, admitted);
    this.#lines.set(name, line);
    return { admitted, ahead: () => number - line.first, leave: () => this.#leave(name, line, number) };
  }

  #leave(name: string, line: Line, number: number): void {
    line.places.delete(number);
    while (line.first < line.next && !line.places.has(line.first)) {
      line.places.get(line.first + this.#width)?.set();
      line.first++;
    }
    if (line.places.size === 0) this.#lines.delete(name);
  }
}
