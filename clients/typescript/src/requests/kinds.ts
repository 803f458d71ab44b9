// Looks up the kinds of keyspaces, and remembers them for a short time.

import { quoted } from "../entries.js";
import { Forbidden, Invalid, Unsupported } from "../errors.js";
import type { KeyspaceDefinition } from "../generated/mks/v1/admin.js";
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
/** A keyspace can be dropped and created with another kind, so an answer holds only for this time. */
const VALID_FOR = 10_000;

type Kind = Pick<KeyspaceDefinition, "dataType" | "causal">;

/** Stands in where the client may not ask. It fits every method, and makes every write count as a possible retry. */
const HIDDEN: Kind = { dataType: "?", causal: true };

const fits = (method: string, dataType = "") => METHODS.get(dataType)?.includes(method) ?? true;

export class Kinds {
  readonly #known = new Recent<string, { kind: Kind; until: number }>(KEYSPACES_MAX);
  /** The running lookups, which concurrent requests share. */
  readonly #lookups = new Map<string, Flag>();

  /**
   * Throws `Invalid` if the keyspace needs another method. Nodes can't tell: `add 5` is valid for a counter and for a
   * set. Returns the scope with the time that is left.
   */
  async check(scope: Scope, method: string): Promise<Scope> {
    const isFitting = ({ dataType }: Kind) => Boolean(dataType) && fits(method, dataType);
    if (this.#recall(scope.keyspace, isFitting)) return scope;
    const end = now() + scope.timeoutMs;
    // Without a data type or a keyspace, the node refuses the request itself.
    const { dataType = "" } = (await this.#lookUp(scope, isFitting)) ?? {};
    if (fits(method, dataType)) return { ...scope, timeoutMs: end - now() };
    throw new Invalid(
      `keyspace ${quoted(scope.keyspace)} has the data type ${dataType}, so ${method}() does not fit. ` +
        `Nothing was changed. Use ${METHODS.get(dataType)?.[0]}(), or another keyspace`,
    );
  }

  /** True also for a keyspace that is not listed, because the node that was asked may lag behind. */
  async mayBeCausal(scope: Scope): Promise<boolean> {
    const kind = this.#recall(scope.keyspace, Boolean) ?? (await this.#lookUp(scope, Boolean));
    return !kind || Boolean(kind.causal);
  }

  learn(keyspace: string, kind: Kind | undefined): void {
    if (kind) this.#known.set(keyspace, { kind, until: now() + VALID_FOR });
    else this.forget(keyspace);
  }

  forget(keyspace: string): void {
    this.#known.delete(keyspace);
  }

  #recall(keyspace: string, suits: (kind: Kind) => boolean): Kind | undefined {
    const known = this.#known.get(keyspace);
    return known && now() < known.until && suits(known.kind) ? known.kind : undefined;
  }

  /** Takes the result of a running lookup if that `suits`. Undefined if the keyspace does not exist. */
  async #lookUp(scope: Scope, suits: (kind: Kind) => boolean): Promise<Kind | undefined> {
    const { keyspace, timeoutMs, signal } = scope;
    const end = now() + timeoutMs;
    const running = this.#lookups.get(keyspace);
    const shared = running && (await running.wait(timeoutMs / 2, signal)) && this.#recall(keyspace, suits);
    if (shared) return shared;
    const ended = new Flag();
    this.#lookups.set(keyspace, ended);
    let kind: Kind | undefined;
    try {
      kind = await definitionOf({ ...scope, timeoutMs: end - now() });
    } catch (error) {
      // A proxy may pass on only the service `Kv`.
      if (!(error instanceof Unsupported || error instanceof Forbidden)) throw error;
      kind = HIDDEN;
    } finally {
      this.learn(keyspace, kind);
      this.#lookups.delete(keyspace);
      ended.set();
    }
    return kind;
  }
}
