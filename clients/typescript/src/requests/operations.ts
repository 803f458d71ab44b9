// Operations and questions of any data type.

import { type Checks, check, checkOptions, type Data, toBytes } from "../arguments.js";
import { type Applied, quoted, withJson } from "../entries.js";
import { Forbidden, Invalid, Restoring, UnknownKeyspace } from "../errors.js";
import type * as kv from "../generated/mks/v1/kv.js";
import { BASIS, CALL, type CallOptions, type PutBasis, toCondition, WRITE, type WriteOptions } from "../options.js";
import { Kv } from "../transport/methods.js";
import { type Plan, send } from "./call.js";
import { KEEP_TTL, type KeepTtl } from "./keys.js";
import { ownError, readOptions, type Scope, withSignal, writeOptions } from "./scope.js";

/** A lifetime applies to the whole value. Conditions need a linearizable keyspace. */
export interface OperationOptions extends WriteOptions, KeepTtl, Omit<PutBasis, "context"> {}

const { ifPresent, ifRevision } = BASIS;
const OPERATION: Checks<OperationOptions> = { ...KEEP_TTL, ifAbsent: check.boolean, ifPresent, ifRevision, ...WRITE };

/** The value of one key in the keyspace of a data type. */
export class TypedValue {
  readonly #scope: Scope;
  readonly #key: kv.Key;
  readonly #method: string | undefined;

  /** With the name of a client's `method`, requests are refused in the keyspaces of other built-in types. */
  constructor(scope: Scope, key: kv.Key, method?: string) {
    this.#scope = scope;
    this.#key = key;
    this.#method = method;
  }

  async apply(operation: Data, given: OperationOptions = {}): Promise<Applied> {
    const request = this.#operation(operation, given);
    const plan = { method: Kv.apply, request, repeat: "deduplicated", options: request.options } as const;
    const applied = this.#applyWith(request, given) ?? this.#send(plan, given);
    const { written, acks, hints, revision, reply } = await applied;
    return withJson({ written, acks, hints, revision, reply });
  }

  async applyAndView(operation: Data, question: Data, given: OperationOptions = {}): Promise<kv.ApplyResponse> {
    const apply = this.#operation(operation, given);
    const request = { apply, question: toBytes(question, "a question") };
    const plan = { method: Kv.applyAndView, request, repeat: "deduplicated", options: apply.options } as const;
    const applied = await (this.#applyWith(apply, given, request.question) ?? this.#send(plan, given));
    // Only a linearizable keyspace has revisions. Nodes up to 0.4.0 also answer in the others, from one owner's state.
    if (applied.revision !== 0n) return applied;
    const error = new Invalid(
      `keyspace ${quoted(this.#scope.keyspace)} is not linearizable, so concurrent callers could get the same answer. ` +
        "The operation was applied; use a keyspace from `mks keyspace create NAME --datatype TYPE --linearizable`",
    );
    error.mayHaveHappened = true;
    throw error;
  }

  async view(question: Data, given: CallOptions = {}): Promise<kv.ViewResponse | undefined> {
    checkOptions(given, CALL);
    const options = readOptions(this.#scope);
    const request = { key: this.#key, question: toBytes(question, "a question"), options };
    const plan = { method: Kv.view, request, repeat: "read", options, absent: () => undefined } as const;
    return this.#send(plan, given);
  }

  /** Undefined if the operation has no condition, and does not keep the lifetime. */
  #applyWith(
    apply: kv.ApplyRequest,
    given: OperationOptions,
    question?: Buffer,
  ): Promise<kv.ApplyResponse> | undefined {
    const condition = toCondition(given);
    const request = { apply, condition, question };
    const method = given.keepTtl ? Kv.applyKeepingTtl : Kv.applyIf;
    const plan = { method, request, repeat: "deduplicated", options: apply.options } as const;
    return condition || given.keepTtl ? this.#send(plan, given) : undefined;
  }

  #operation(operation: Data, given: OperationOptions): kv.ApplyRequest {
    checkOptions(given, OPERATION);
    return { key: this.#key, operation: toBytes(operation, "an operation"), options: writeOptions(this.#scope, given) };
  }

  async #send<Request, Response>(plan: Plan<Request, Response>, given: WriteOptions): Promise<Response> {
    const scope = withSignal(this.#scope, given);
    try {
      const checked = this.#method ? await scope.kinds.check(scope, this.#method) : scope;
      return await send(checked, { ...plan, key: this.#key });
    } catch (caught) {
      const error = ownError(scope, caught);
      if (error instanceof UnknownKeyspace || error instanceof Forbidden || error instanceof Restoring) {
        scope.kinds.forget(scope.keyspace);
      }
      // A caller that retries with the error's id must not lose that id to a failed check.
      error.requestId ??= given.requestId;
      throw error;
    }
  }
}
