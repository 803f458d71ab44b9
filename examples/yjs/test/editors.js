// One client for each node among the arguments. They edit the document `shared`, while the caller makes nodes fail.
//
// Each line of the input is a command. After `sync` the clients wait until they agree. Any other word is typed by all.
// The answer to each command is a line with the texts of the clients, as JSON.

import { createInterface } from "node:readline";
import { setTimeout } from "node:timers/promises";
import * as Y from "yjs";
import { MksProvider } from "../provider.js";

const urls = process.argv.slice(2);
const editors = urls.map((_, index) => {
  const doc = new Y.Doc();
  const nodes = [...urls.slice(index), ...urls.slice(0, index)];
  const provider = new MksProvider(doc, { nodes, keyspace: "docs", key: "shared", onError: () => {} });
  return { text: doc.getText("text"), provider };
});
const syncAll = () => Promise.all(editors.map(({ provider }) => provider.sync()));

/** @param {string} word */
async function type(word) {
  for (let round = 0; round < 10; round++) {
    for (const [index, { text }] of editors.entries()) {
      const middle = text.toString().indexOf(" ", text.length / 2) + 1;
      text.insert(middle, `typo${word}-${index}-${round} `);
      text.delete(middle, "typo".length);
    }
    await setTimeout(10);
  }
}

for await (const command of createInterface({ input: process.stdin })) {
  // The first sync stores the edits of all clients, and the second fetches them.
  await (command === "sync" ? syncAll().then(syncAll) : type(command));
  console.log(JSON.stringify(editors.map(({ text }) => text.toString())));
}
for (const { provider } of editors) provider.destroy();
