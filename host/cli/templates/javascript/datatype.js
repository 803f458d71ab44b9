// {name}: a data type (CRDT). Clients change values by operations, and nodes merge them. Here it is a set of words.
//
// An exception refuses the operation or question, and the client gets its message.

const text = (/** @type {Uint8Array} */ bytes) => new TextDecoder("utf-8", { fatal: true }).decode(bytes);
const bytes = (/** @type {string} */ text) => new TextEncoder().encode(text);

const read = (/** @type {Uint8Array | null} */ state) => (state ? text(state).split(" ") : []);
// Equal sets get equal bytes. If your states can't, export `meaning` with a function `of(state)`.
const write = (/** @type {string[]} */ words) => bytes([...new Set(words)].sort().join(" "));

/** @type {mks.Crdt} */
export const crdt = {
  describe: () => ({ name: "{name}", version: "0.1.0" }),

  // Returns the whole new state. Only here do random numbers and clocks differ from call to call.
  update(_context, state, op) {
    const word = text(op).match(/^add (\S+)\s*$/)?.[1];
    if (!word) throw new Error("write `add WORD`");
    return { state: write([...read(state), word]) };
  },

  // Must be commutative, associative and idempotent.
  merge: (states) => write(states.flatMap(read)),

  query(state, question) {
    if (question.length === 0) return state;
    if (text(question) === "count") return bytes(String(read(state).length));
    throw new Error("ask nothing, for all words, or `count`");
  },

  // The law check calls the next two: one refuses a corrupt state, and one makes a typical operation.
  validate(state) {
    if (write(read(state)).join() !== state.join()) throw new Error("the words are not sorted and unique");
  },
  sample: (seed) => bytes(`add word-${seed % 5n}`),
};
