// Writes real Yjs updates into mks-samples/. `mks plugin build` puts them into the component, for the law check.

import { mkdirSync, writeFileSync } from "node:fs";
import { seeded, session } from "./test/session.js";

const folder = new URL("mks-samples/", import.meta.url);
mkdirSync(folder, { recursive: true });
for (const [index, update] of session(seeded(1), 24).entries()) {
  writeFileSync(new URL(`${index}`, folder), update);
}
