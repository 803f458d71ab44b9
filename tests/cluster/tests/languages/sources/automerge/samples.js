// Writes the changes of three Automerge clients into mks-samples/. Some are concurrent, and some build on others.

import { mkdirSync, writeFileSync } from "node:fs";
import * as Automerge from "@automerge/automerge";

/** @type {Automerge.Doc<{ title?: string, shape?: { x: number, tags: string[] } }>[]} */
const docs = ["aa", "bb", "cc"].map((actor) => Automerge.init({ actor }));
const folder = new URL("mks-samples/", import.meta.url);
mkdirSync(folder, { recursive: true });

for (let step = 0; step < 9; step++) {
  const at = step % docs.length;
  if (step % 4 === 3) docs[at] = Automerge.merge(docs[at], docs[(at + 1) % docs.length]);
  docs[at] = Automerge.change(docs[at], { time: 0 }, (doc) => {
    doc.title ??= "draft";
    Automerge.splice(doc, ["title"], 1, 1, `edit ${step}`);
    doc.shape = { x: step, tags: ["red"] };
  });
  writeFileSync(new URL(`${step}`, folder), Automerge.getLastLocalChange(docs[at]) ?? "");
}
