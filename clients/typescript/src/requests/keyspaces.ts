// Creates, alters, lists and drops keyspaces.

import { type Checks, check, must } from "../arguments.js";
import { Unconfirmed, UnknownKeyspace } from "../errors.js";
import { AlterKeyspaceRequest, Deletes, type KeyspaceDefinition } from "../generated/mks/v1/admin.js";
import { Durability } from "../generated/mks/v1/kv.js";
import { CALL, type CallOptions, QUORUMS, type Quorums, TTL, toDurability, toTtl } from "../options.js";
import { Admin } from "../transport/methods.js";
import { now } from "../waiting.js";
import { send } from "./call.js";
import { checkSchema, type Validation, withValidator } from "./schemas.js";
import type { Scope } from "./scope.js";

export interface KeyspaceSettings extends Quorums {
  /** The number of copies of each key. */
  n?: number | undefined;
  /** The number of regions that hold copies, instead of `n`. Undefined in a cluster without regions. */
  regions?: number | undefined;
  /** The default lifetime of values, in milliseconds. */
  ttlMs?: number | undefined;
  /** What decides conflicts, such as `keep-siblings`. Default: `lww`, the last write wins. */
  resolver?: string | undefined;
  /** The data type of all values, such as `pn-counter`, instead of a resolver. */
  dataType?: string | undefined;
  /** An installed inspector that must accept each value, as `mks plugin list` names it. */
  validator?: string | undefined;
  /** With `erase`, deletes and TTLs work under any resolver. Default: what the resolver declares, or else `resolve`. */
  deletes?: "erase" | "resolve" | undefined;
  /** Whether a majority agrees on each write. Conditions and locks need that. */
  linearizable?: boolean | undefined;
}

export interface Keyspace extends KeyspaceSettings {
  name: string;
  n: number;
  r: number;
  w: number;
  durability: "os" | "sync";
  linearizable: boolean;
  /** Whether reads return a context for the next write. */
  causal: boolean;
}

export interface CreateKeyspaceOptions extends KeyspaceSettings, Pick<Validation, "schema">, CallOptions {
  /** Accepts a keyspace that exists with these settings. Other settings still throw `Exists`. */
  ifNotExists?: boolean | undefined;
}

/** Settings that are left out stay as they are. */
export interface AlterKeyspaceOptions extends Quorums, Validation, Pick<KeyspaceSettings, "n">, CallOptions {
  /** The default lifetime of new values in milliseconds, or `Infinity` for none. */
  ttlMs?: number | undefined;
}

export interface DropKeyspaceOptions extends CallOptions {
  /** Accepts that no keyspace has the name. */
  ifExists?: boolean | undefined;
}

const DELETES = { erase: Deletes.DELETES_ERASE, resolve: Deletes.DELETES_RESOLVE };

export const CREATE: Checks<CreateKeyspaceOptions> = {
  resolver: check.name,
  dataType: check.name,
  validator: check.name,
  schema: checkSchema,
  deletes: must('"erase" or "resolve"', (value) => value === "erase" || value === "resolve"),
  linearizable: check.boolean,
  n: check.count,
  regions: check.count,
  ...QUORUMS,
  ...TTL,
  ifNotExists: check.boolean,
  ...CALL,
};
export const ALTER: Checks<AlterKeyspaceOptions> = {
  schema: checkSchema,
  validator: (value, name) => value === null || check.name(value, name),
  n: check.count,
  ...QUORUMS,
  ...TTL,
  ...CALL,
};
export const DROP: Checks<DropKeyspaceOptions> = { ifExists: check.boolean, ...CALL };

/** A node waits some seconds for a leader and for other members. So a change that is not repeated gets all the time. */
const patient = (scope: Scope): Scope => ({ ...scope, attemptTimeoutMs: scope.timeoutMs });

export async function create(scope: Scope, given: CreateKeyspaceOptions): Promise<boolean> {
  const { n, regions, r, w, resolver, dataType, linearizable, ifNotExists = false } = given;
  const deletes = given.deletes ? DELETES[given.deletes] : Deletes.DELETES_UNSPECIFIED;
  const plugins = { resolver, dataType, deletes };
  const settings = { n, regions, r, w, ...plugins, linearizable, durability: toDurability(given), ttlMs: toTtl(given) };
  const { existed, keyspace } = await withValidator(scope, given, (validator) =>
    send(ifNotExists ? scope : patient(scope), {
      method: Admin.createKeyspace,
      request: { keyspace: { name: scope.keyspace, ...settings, validator }, ifNotExists },
      repeat: ifNotExists ? "deduplicated" : "never",
    }),
  );
  scope.nodes.created.set(scope.keyspace, now());
  scope.kinds.learn(scope.keyspace, keyspace);
  return !existed;
}

export async function alter(scope: Scope, given: AlterKeyspaceOptions): Promise<void> {
  const { n, r, w } = given;
  const settings = { name: scope.keyspace, n, r, w, durability: toDurability(given), ttlMs: toTtl(given) };
  const { waits } = await withValidator(scope, given, (validator) => {
    const request = AlterKeyspaceRequest.create({ keyspace: { ...settings, validator } });
    return send(patient(scope), { method: Admin.alterKeyspace, request, repeat: "never" });
  });
  if (waits.length === 0) return;
  throw new Unconfirmed(
    `the keyspace is changed, but node ${waits.join(", ")} may still use its earlier validator; see \`mks status\``,
  );
}

export async function drop(scope: Scope, { ifExists }: DropKeyspaceOptions): Promise<boolean> {
  const { nodes, keyspace } = scope;
  try {
    await send(patient(scope), { method: Admin.dropKeyspace, request: { keyspace }, repeat: "never" });
    return true;
  } catch (error) {
    if (ifExists && error instanceof UnknownKeyspace) return false;
    throw error;
  } finally {
    nodes.created.delete(keyspace);
    scope.kinds.forget(keyspace);
  }
}

export async function list(scope: Scope): Promise<Keyspace[]> {
  const { keyspaces } = await send(scope, { method: Admin.listKeyspaces, request: {}, repeat: "read" });
  return keyspaces.flatMap(({ keyspace }) => (keyspace ? [keyspaceOf(keyspace)] : []));
}

function keyspaceOf(definition: KeyspaceDefinition): Keyspace {
  const { name, n = 0, r = 0, w = 0, resolver, dataType, linearizable = false, causal = false } = definition;
  const durability = definition.durability === Durability.DURABILITY_OS ? "os" : "sync";
  const ttlMs = definition.ttlMs ? Number(definition.ttlMs) : undefined;
  const validator = definition.validator || undefined;
  const regions = definition.regions ? { regions: definition.regions } : {};
  const named = (["erase", "resolve"] as const).find((name) => DELETES[name] === definition.deletes);
  const optional = { ...regions, ...(named ? { deletes: named } : {}) };
  return { name, n, ...optional, r, w, durability, ttlMs, resolver, dataType, validator, linearizable, causal };
}
