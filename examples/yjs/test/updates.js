// Sends updates out of order, twice and damaged. The arguments are the URLs of nodes that have the keyspace `docs`.

import assert from "node:assert/strict";
import { test } from "node:test";
import * as Y from "yjs";
import { MksProvider } from "../provider.js";
import { contentOf, seeded, session } from "./session.js";

const nodes = process.argv.slice(2);
const random = seeded(2);
let turn = 0;

/** Asks the next node that is not overloaded. @param {string} path @param {RequestInit} [init] */
async function request(path, init) {
  for (;;) {
    const response = await fetch(`${nodes[turn++ % nodes.length]}/v1/keyspaces/docs/${path}`, init);
    const body = Buffer.from(await response.arrayBuffer());
    if (response.status < 503) return { outcome: response.ok ? "OK" : JSON.parse(`${body}`).error.reason, body };
  }
}

/** @param {string} key @param {ArrayLike<number>} update */
async function apply(key, update) {
  return (await request(`apply/${key}`, { method: "POST", body: Uint8Array.from(update) })).outcome;
}

/** @param {string} key */
async function stored(key) {
  const { outcome, body } = await request(`view/${key}?question=update`);
  assert.equal(outcome, "OK");
  return contentOf([body]);
}

test("updates in any order, and twice, give the document that Yjs makes", async () => {
  const updates = session(random, 40);
  const left = [...updates, ...updates];
  while (left.length > 0) {
    assert.equal(await apply("shuffled", left.splice(random(left.length), 1)[0]), "OK");
  }
  assert.deepEqual(await stored("shuffled"), contentOf(updates));
  for (const update of updates.toReversed()) assert.equal(await apply("reversed", update), "OK");
  assert.deepEqual(await stored("reversed"), contentOf(updates));
});

test("garbage is refused, and changes nothing", async () => {
  const update = Y.mergeUpdates(session(random, 10));
  const millions = [0xff, 0xff, 0xff, 0x07];
  const valuesInRoot = [1, 1, 9, 0, 8, 1, 1, 0x61];
  const garbage = {
    text: Buffer.from("hello"),
    truncated: update.subarray(0, -1),
    "encoding-v2": Y.convertUpdateFormatV1ToV2(update),
    "many-clients": millions,
    "many-blocks": [1, ...millions, 9, 0],
    "many-values": [...valuesInRoot, ...millions],
    "deep-arrays": [...valuesInRoot, 1, ...Array(20_000).fill([117, 1]).flat(), 126, 0],
    "its-own-neighbor": [1, 1, 9, 0, 0x84, 9, 0, 1, 0x61, 0],
  };
  for (const [key, bytes] of Object.entries(garbage)) {
    assert.equal(await apply(key, update), "OK");
    assert.equal(await apply(key, bytes), "OPERATION_REFUSED", key);
    assert.deepEqual(await stored(key), contentOf([update]));
  }
  assert.equal((await request("view/text?question=since%20%ff%ff%ff%07")).outcome, "OPERATION_REFUSED");
});

test("after an update with a flipped bit, Yjs can still read the document", async () => {
  for (const update of session(random, 40)) {
    const flipped = update.slice();
    flipped[random(flipped.length)] ^= 1 << random(8);
    assert.match(await apply("flipped", flipped), /^(OK|OPERATION_REFUSED)$/);
    assert.equal(await apply("flipped", update), "OK");
    await stored("flipped");
  }
});

test("an item that names a future letter as its parent does not block that letter", async () => {
  const doc = Object.assign(new Y.Doc(), { clientID: 7 });
  doc.getText("text").insert(0, "x");
  const letter = Y.encodeStateAsUpdate(doc);
  assert.equal(await apply("orphan", [1, 1, 9, 0, 4, 0, 7, 0, 1, 0x61, 0]), "OK");
  assert.equal(await apply("orphan", letter), "OK");
  assert.deepEqual(await stored("orphan"), contentOf([letter]));
});

test("a provider stores earlier edits, and a watch brings later ones", async (context) => {
  // Without the periodic sync, only the watch can bring an edit.
  context.mock.method(globalThis, "setInterval", () => undefined);
  const [ada, bob] = [new Y.Doc(), new Y.Doc()];
  ada.getText("text").insert(0, "offline");
  for (const doc of [ada, bob]) {
    const provider = new MksProvider(doc, { nodes, keyspace: "docs", key: "a/b c+ü?" });
    context.after(() => provider.destroy());
    await provider.sync();
  }
  assert.equal(bob.getText("text").toString(), "offline");
  ada.getText("text").delete(0, 3);
  await new Promise((arrived) => bob.once("update", arrived));
  assert.equal(bob.getText("text").toString(), "line");
});

test("a provider reports a refusal", async (context) => {
  const provider = new MksProvider(new Y.Doc(), { nodes, keyspace: "absent", key: "a", onError: () => {} });
  context.after(() => provider.destroy());
  await assert.rejects(provider.sync(), { reason: "UNKNOWN_KEYSPACE" });
});
