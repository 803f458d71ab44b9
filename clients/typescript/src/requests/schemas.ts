// Makes a JSON Schema the validator of a keyspace. With its parameters, `json-schema` is a plugin of its own.

import { isPlainObject, must } from "../arguments.js";
import { printable } from "../entries.js";
import { MksError, NotArmed, Quarantined } from "../errors.js";
import { InstallPluginRequest, type Plugin } from "../generated/mks/v1/admin.js";
import { Admin } from "../transport/methods.js";
import { nothing, TIMER_MAX } from "../waiting.js";
import { send } from "./call.js";
import { resuming } from "./cursor.js";
import { fromExactJson, toJson } from "./json.js";
import type { Scope } from "./scope.js";

const BASE = "json-schema";
/** Each node compiles the plugin, which can take longer than the timeout of a request. */
const INSTALL_TIMEOUT_MIN = 120_000;
const PARAMETER_BYTES_MAX = 64 << 10;

export interface Validation {
  /** A JSON Schema that each value must match, as an object or as JSON text. It needs the right `plugins`. */
  schema?: object | string | undefined;
  /** An installed inspector that must accept each value, instead of `schema`. `null` removes the validator. */
  validator?: string | null | undefined;
}

export const checkSchema = must("an object or JSON text", (value) => typeof value === "string" || isPlainObject(value));

const nameOf = ({ name, version }: Plugin) => `${name}@${version}`;

/** Runs `change` with the name of the validator, which is empty for none. Installs the plugin for a schema first. */
export async function withValidator<T>(
  scope: Scope,
  { schema, validator }: Validation,
  change: (validator: string | undefined) => Promise<T>,
): Promise<T> {
  if (schema === undefined) return change(validator === null ? "" : validator);
  if (validator !== undefined) throw new TypeError("a schema is a validator; pass either schema or validator");
  const text = toParameter(schema);
  const present = await presentPlugin(scope);
  // A later release would build another plugin from the same schema, and `ifNotExists` would then fail.
  if (present?.parameters.schema?.equals(text)) return change(nameOf(present));
  const { plugin, isAdded } = await install(scope, { ...present?.parameters, schema: text });
  try {
    return await change(plugin);
  } catch (error) {
    if (isAdded && error instanceof MksError && !error.mayHaveHappened) {
      // The cluster keeps the plugin if another client has given it to a keyspace meanwhile.
      const request = { plugin, force: false };
      await send(scope, { method: Admin.removePlugin, request, repeat: "never" }).catch(nothing);
    }
    throw error;
  }
}

/** Text stays as it is, like a file that `mks` sends. Its whitespace does not count towards the limit. */
function toParameter(schema: object | string): Buffer {
  if (typeof schema !== "string") return Buffer.from(toJson(schema));
  return Buffer.from(Buffer.byteLength(schema) > PARAMETER_BYTES_MAX ? toJson(fromExactJson(schema)) : schema);
}

async function presentPlugin(scope: Scope): Promise<Plugin | undefined> {
  const { plugins } = await send(scope, { method: Admin.listPlugins, request: {}, repeat: "read" });
  const present = plugins.find(({ name, keyspaces }) => name === BASE && keyspaces.includes(scope.keyspace));
  if (!present || present.parameters.schema) return present;
  throw new NotArmed(`the node is still loading ${nameOf(present)}. The keyspace was not changed; try again`);
}

/** Waits until keyspaces may use the plugin. Installing it again has no effect, so any node may continue. */
async function install(scope: Scope, parameters: Plugin["parameters"]): Promise<{ plugin: string; isAdded: boolean }> {
  const request = InstallPluginRequest.create({ base: BASE, parameters });
  const late = AbortSignal.timeout(Math.ceil(Math.min(Math.max(scope.timeoutMs, INSTALL_TIMEOUT_MIN), TIMER_MAX)));
  const signal = AbortSignal.any(scope.signal ? [scope.signal, late] : [late]);
  let isAdded = false;
  let waits: bigint[] = [];
  try {
    for await (const { plugin, added } of resuming({ ...scope, signal }, Admin.installPlugin, request)) {
      isAdded ||= added;
      if (plugin?.quarantine) {
        throw new Quarantined(`${nameOf(plugin)} is in quarantine: ${printable(plugin.quarantine.reason)}`);
      }
      if (plugin?.armed !== undefined) return { plugin: nameOf(plugin), isAdded };
      waits = plugin?.waits ?? waits;
    }
  } catch (error) {
    if (!late.aborted || error !== late.reason) throw error;
  }
  const who = waits.length > 0 ? `node ${waits.join(", ")}` : "the cluster";
  throw new NotArmed(`${who} has not compiled the schema in time. The keyspace was not changed; try again`);
}
