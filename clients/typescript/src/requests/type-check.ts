// Refuses a keyspace of another built-in data type. Nodes can't: `add 5` is valid for a counter and for a set.

import { quoted } from "../entries.js";
import { Forbidden, Invalid, Unsupported } from "../errors.js";
import { Recent } from "../recent.js";
import { KEYSPACES_MAX } from "../transport/nodes.js";
import { Flag, now } from "../waiting.js";
import { definitionOf } from "./call.js";
import type { Scope } from "./scope.js";

/** The client's methods for each built-in type. An uploaded type may have the operations of any of them. */
const METHODS = new Map([
  ["g-counter", ["counter"]],
  ["pn-counter", ["counter"]],
  ["or-set", ["set"]],
  ["lww-map", ["map"]],
  ["json", ["document"]],
  ["max", ["maximum"]],
  ["hyperloglog", ["hyperloglog"]],
  ["stock", ["stock", "counter"]],
]);
/** A keyspace can be dropped and created with another type, so an answer holds only for this time. */
const VALID_FOR = 10_000;
const UNKNOWN_TYPE = "?";

const fits = (method: string, dataType: string) => METHODS.get(dataType)?.includes(method) ?? true;

export class TypeCheck {
  readonly #known = new Recent<string, { dataType: string; until: number }>(KEYSPACES_MAX);
  /** The running lookups, which concurrent requests share. */
  readonly #lookups = new Map<string, Flag>();

  /** Throws `Invalid` if the keyspace needs another method. Returns the scope with the time that is left. */
  async check(scope: Scope, method: string): Promise<Scope> {
    const { keyspace, timeoutMs, signal } = scope;
    if (this.#isKnownToFit(keyspace, method)) return scope;
    const end = now() + timeoutMs;
    const rest = () => ({ ...scope, timeoutMs: end - now() });
    const running = this.#lookups.get(keyspace);
    if (running && (await running.wait(timeoutMs / 2, signal)) && this.#isKnownToFit(keyspace, method)) return rest();
    const dataType = await this.#ask(rest());
    if (fits(method, dataType)) return rest();
    throw new Invalid(
      `keyspace ${quoted(keyspace)} has the data type ${dataType}, so ${method}() does not fit. ` +
        `Nothing was changed. Use ${METHODS.get(dataType)?.[0]}(), or another keyspace`,
    );
  }

  learn(keyspace: string, dataType: string | undefined): void {
    if (dataType) this.#known.set(keyspace, { dataType, until: now() + VALID_FOR });
    else this.forget(keyspace);
  }

  forget(keyspace: string): void {
    this.#known.delete(keyspace);
  }

  #isKnownToFit(keyspace: string, method: string): boolean {
    const known = this.#known.get(keyspace);
    return known !== undefined && now() < known.until && fits(method, known.dataType);
  }

  /** The keyspace's data type. Empty if it has none or does not exist; the node then refuses the request itself. */
  async #ask(scope: Scope): Promise<string> {
    const ended = new Flag();
    this.#lookups.set(scope.keyspace, ended);
    let dataType = "";
    try {
      dataType = (await definitionOf(scope))?.dataType ?? "";
    } catch (error) {
      // A proxy may pass on only the service `Kv`.
      if (!(error instanceof Unsupported || error instanceof Forbidden)) throw error;
      dataType = UNKNOWN_TYPE;
    } finally {
      this.learn(scope.keyspace, dataType);
      this.#lookups.delete(scope.keyspace);
      ended.set();
    }
    return dataType;
  }
}
