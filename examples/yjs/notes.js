// A shared note: appends each line that you type, and shows the text whenever it changes.

import { createInterface } from "node:readline";
import * as Y from "yjs";
import { MksProvider } from "./provider.js";

const [key, ...nodes] = process.argv.slice(2);
if (nodes.length === 0) {
  console.error("usage: node notes.js NAME URL...");
  process.exit(2);
}

const doc = new Y.Doc();
const text = doc.getText("text");
// Control characters of other writers must not reach the terminal.
text.observe(() => console.log(`--- ${key}\n${text.toString().replace(/[^\P{Cc}\n\t]/gu, "?")}`));

const provider = new MksProvider(doc, {
  nodes,
  keyspace: "docs",
  key,
  onError: (error) => console.error(error.message),
});
const sync = () => provider.sync().catch(() => process.exit(1));

await sync();
for await (const line of createInterface({ input: process.stdin })) {
  text.insert(text.length, `${line}\n`);
}
await sync();
provider.destroy();
