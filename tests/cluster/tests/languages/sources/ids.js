// A set of random ids, in a document of Yjs.

import * as Y from "yjs";

console.log("this line is printed during the build");

const text = (/** @type {Uint8Array} */ bytes) => new TextDecoder().decode(bytes);
const json = (/** @type {unknown} */ value) => new TextEncoder().encode(JSON.stringify(value));

/** @param {Uint8Array[]} states */
function load(states) {
  const doc = new Y.Doc();
  for (const state of states) Y.applyUpdate(doc, state);
  return doc;
}

function draw() {
  const ids = [crypto.randomUUID(), Math.random(), crypto.getRandomValues(new BigUint64Array(1))];
  return { ids: ids.map(String), ms: Date.parse(new Date().toISOString()) };
}

function useLibraries() {
  const decoded = text(Uint8Array.of(0xef, 0xbb, 0xbf, 0xc3, 0xa9, 0xf0, 0x9f, 0x25, 0xed, 0xa0, 0xff));
  if (decoded !== "é\ufffd%\ufffd\ufffd\ufffd") return decoded;
  const encoded = new TextEncoder().encode("𝄞\ud800").join();
  if (encoded !== "240,157,132,158,239,191,189") return encoded;
  const target = new Uint8Array(6);
  const { read, written } = new TextEncoder().encodeInto("𝄞aé", target);
  if (read !== 3 || written !== 5 || target.join() !== "240,157,132,158,97,0") return `${read} ${written} ${target}`;
  console.assert(false, "a failed assertion does not throw");
  console.trace("nor does a trace");
  if (JSON.parse("[".repeat(1024) + "]".repeat(1024)).length !== 1) return "deep JSON";
  return new Date(5) instanceof Date && Date().includes("1970") && performance.now() < 1 ? "fine" : Date();
}

/** @type {mks.Meaning} */
export const meaning = { of: (state) => json(load([state]).getArray().toArray()) };

/** @type {mks.Crdt} */
export const crdt = {
  describe: () => ({ name: "ids", version: "0.1.0" }),
  update(_context, state, op) {
    console.log("applying", text(op));
    if (text(op) === "bug") return JSON.parse("null").state;
    if (text(op) === "text") return JSON.parse('{"state": "text"}');
    if (text(op) !== "draw") throw new Error(`${text(op)} is no operation`);
    const doc = load(state ? [state] : []);
    const drawn = draw();
    doc.getArray().push(drawn.ids);
    return { state: Y.encodeStateAsUpdate(doc), reply: json(drawn) };
  },
  merge: (states) => Y.encodeStateAsUpdate(load(states)),
  query(state, question) {
    if (text(question) === "library") return new TextEncoder().encode(useLibraries());
    return text(question) === "draw" ? json(draw()) : meaning.of(state);
  },
  validate: (state) => void load([state]),
  sample: () => new TextEncoder().encode("draw"),
};
