// Generates the updates of three people who edit one document.

import * as Y from "yjs";

/** @typedef {(bound: number) => number} Random Returns a whole number below `bound`. */

/** @param {number} seed @returns {Random} */
export function seeded(seed) {
  let state = seed;
  return (bound) => {
    state = (Math.imul(state, 1664525) + 1013904223) >>> 0;
    return Math.floor((state / 2 ** 32) * bound);
  };
}

/** @type {((doc: Y.Doc, random: Random) => void)[]} */
const EDITS = [
  (doc, random) => doc.getText("text").insert(random(doc.getText("text").length + 1), `wörd${random(100)} `),
  (doc, random) =>
    doc.getText("text").delete(random(doc.getText("text").length), Math.min(doc.getText("text").length, 3)),
  (doc, random) => doc.getText("text").format(0, random(doc.getText("text").length), { bold: true }),
  (doc, random) => doc.getMap("shapes").set(`s${random(2)}`, { x: random(100), y: 0.5, tags: ["🙂", null] }),
  (doc, random) => doc.getMap("shapes").set(`s${random(2)}`, Y.Array.from([1, 2])),
  (doc, random) => {
    for (const shape of doc.getMap("shapes").values()) {
      if (shape instanceof Y.Array) shape.insert(random(shape.length), [random(100)]);
    }
  },
  (doc, random) => {
    const paragraph = new Y.XmlElement("p");
    paragraph.setAttribute("id", `p${random(100)}`);
    paragraph.insert(0, [new Y.XmlText("hello")]);
    doc.getXmlFragment("page").insert(0, [paragraph]);
  },
];

/** @param {Random} random @param {number} count The least number of updates. */
export function session(random, count) {
  /** @type {Uint8Array[]} */
  const updates = [];
  const docs = [1, 300, 4_000_000_000].map((clientID) => Object.assign(new Y.Doc(), { clientID }));
  for (const doc of docs) {
    doc.on("update", (update, origin) => origin === "peer" || updates.push(update));
  }
  while (updates.length < count) {
    const doc = docs[random(docs.length)];
    EDITS[random(EDITS.length)](doc, random);
    if (random(3) === 0) Y.applyUpdate(docs[random(docs.length)], Y.encodeStateAsUpdate(doc), "peer");
    // A client that connects sends all that it has.
    if (random(8) === 0) updates.push(Y.encodeStateAsUpdate(doc));
  }
  return updates;
}

/** Returns the content that Yjs makes of these updates. @param {Uint8Array[]} updates */
export function contentOf(updates) {
  const doc = new Y.Doc();
  for (const update of updates) Y.applyUpdate(doc, update);
  return [doc.getText("text").toDelta(), doc.getMap("shapes").toJSON(), doc.getXmlFragment("page").toJSON()];
}
