import { type Checks, checkOptions, must } from "../arguments.js";
import { Client } from "../index.js";

/** Checks the options of an adapter. `own` has the checks for those beside `client`. */
export function checkAdapterOptions<Options extends { client?: Client | undefined }>(
  options: Options,
  own: Checks<Omit<Options, "client">>,
): void {
  if (options instanceof Client) throw new TypeError("an adapter takes its client as an option: { client }");
  checkOptions(options, { client: must("a Client", (value) => value instanceof Client), ...own } as Checks<Options>);
}
