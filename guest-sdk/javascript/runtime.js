// Gives a plugin in JavaScript the globals that libraries expect and QuickJS lacks. All of them are deterministic.
//
// This module runs before the plugin, during the build. Each call on a node starts from a snapshot of the memory.

import { print } from "my-key-store:author/debug@0.1.0";

/** A component can't call its imports during the build. */
let building = true;
let hasRandom = true;
let startMs = 0;
let readings = 0;
/** @type {bigint[]} */
let seed = [];
/** @type {(() => number) | null} */
let generator = null;
/** @type {typeof mks.parameter | null} */
let readParameter = null;

/**
 * Resets the random numbers and the clock, before each call of the plugin.
 * @param {bigint[]} numbers the seed, in numbers of 64 bits
 * @param {number} nowMs
 */
export function beginCall(numbers, nowMs) {
  building = false;
  seed = numbers;
  generator = null;
  startMs = nowMs;
  readings = 0;
}

/** Makes random numbers throw. A storage plugin might take them for keys or nonces. */
export function forbidRandom() {
  hasRandom = false;
}

/** @param {typeof mks.parameter | null} get the import of parameters, if the component has it */
export function useParameters(get) {
  readParameter = get;
}

/** @type {typeof mks.parameter} */
function parameter(name) {
  if (building) throw new Error("the top level runs during the build, without parameters: read them inside a function");
  if (!readParameter) throw new Error("the build did not find `mks.parameter` in plugin.js: call it in that file");
  return readParameter(String(name).toWellFormed()) ?? null;
}

/**
 * Creates the generator SFC32, which returns 32 bits at a time.
 * @param {bigint[]} numbers
 */
function seeded(numbers) {
  let [a, b, c, counter] = [0, 0, 0, 1];
  const next = () => {
    const result = (a + b + counter++) | 0;
    a = b ^ (b >>> 9);
    b = (c + (c << 3)) | 0;
    c = (((c << 21) | (c >>> 11)) + result) | 0;
    return result >>> 0;
  };
  for (const number of [...numbers, 0n]) {
    a ^= Number(number >> 32n);
    b ^= Number(number & 0xffffffffn);
    for (let round = 0; round < 15; round++) next();
  }
  return next;
}

function randomBits() {
  if (!hasRandom) throw new Error("storage plugins have no random numbers");
  generator ??= seeded(seed);
  return generator();
}

const crypto = {
  /** @type {<T extends ArrayBufferView>(array: T) => T} */
  getRandomValues(array) {
    const bytes = bytesOf(array);
    for (let at = 0; at < bytes.length; at++) bytes[at] = randomBits();
    return array;
  },
  randomUUID() {
    const digit = (/** @type {string} */ kind) => (kind === "v" ? 8 + (randomBits() % 4) : randomBits() % 16);
    return "hhhhhhhh-hhhh-4hhh-vhhh-hhhhhhhhhhhh".replace(/[hv]/g, (kind) => digit(kind).toString(16));
  },
};

/** Each reading takes a microsecond, so that a loop that waits for the clock ends. */
const elapsedMs = () => ++readings / 1000;

/** @param {unknown} value */
function shown(value) {
  if (typeof value !== "object" || value instanceof Error) return String(value);
  try {
    return JSON.stringify(value, (_, part) => {
      if (part instanceof Map || part instanceof Set || part instanceof Uint8Array) return [...part];
      return typeof part === "bigint" ? `${part}n` : part;
    });
  } catch {
    return "[an object without a JSON form]";
  }
}

let indent = "";
/** @type {Map<string, number>} */
const counts = new Map();
/** @type {Map<string, number>} */
const startTimes = new Map();

/** @param {unknown[]} values */
function log(...values) {
  if (building) return;
  for (const line of values.map(shown).join(" ").toWellFormed().split("\n")) print(indent + line);
}

/** @param {unknown[]} values */
function group(...values) {
  if (values.length > 0) log(...values);
  indent += "  ";
}

/** @param {unknown[]} values */
function timeLog(label = "default", ...values) {
  const start = startTimes.get(label);
  log(`${label}:`, start === undefined ? "no such timer" : `${(elapsedMs() - start).toFixed(3)} ms`, ...values);
}

/** @type {Console} */
const console = {
  assert(condition, ...values) {
    if (!condition) log(values.length > 0 ? "Assertion failed:" : "Assertion failed", ...values);
  },
  clear() {},
  count(label = "default") {
    counts.set(label, (counts.get(label) ?? 0) + 1);
    log(`${label}:`, counts.get(label));
  },
  countReset: (label = "default") => void counts.delete(label),
  debug: log,
  dir: (value) => log(value),
  dirxml: log,
  error: log,
  group,
  groupCollapsed: group,
  groupEnd() {
    indent = indent.slice(2);
  },
  info: log,
  log,
  table: (rows) => log(rows),
  time: (label = "default") => void startTimes.set(label, elapsedMs()),
  timeEnd(label = "default") {
    timeLog(label);
    startTimes.delete(label);
  },
  timeLog,
  timeStamp() {},
  trace(...values) {
    log("Trace:", ...values);
    log(new Error().stack?.trimEnd().split("\n").slice(1).join("\n"));
  },
  warn: log,
};

/** @param {ArrayBufferView | ArrayBuffer} data */
function bytesOf(data) {
  return ArrayBuffer.isView(data)
    ? new Uint8Array(data.buffer, data.byteOffset, data.byteLength)
    : new Uint8Array(data);
}

// Both classes convert through the URI functions, which are native code. A loop in the interpreter is much slower.
class TextEncoder {
  encoding = "utf-8";

  encode(text = "") {
    const binary = unescape(encodeURIComponent(String(text).toWellFormed()));
    return Uint8Array.fromBase64(btoa(binary));
  }

  /**
   * @param {string} text
   * @param {Uint8Array} target
   */
  encodeInto(text, target) {
    const bytes = this.encode(String(text).slice(0, target.length));
    let written = Math.min(bytes.length, target.length);
    // Leave out a character that fits only in part.
    while (written < bytes.length && (bytes[written] & 0xc0) === 0x80) written--;
    const fitting = bytes.subarray(0, written);
    target.set(fitting);
    return { read: new TextDecoder("utf-8", { ignoreBOM: true }).decode(fitting).length, written };
  }
}

/** A sequence of UTF-8 above ASCII, the start of one that is cut short, or a stray byte. Each byte is one character. */
const SEQUENCE = new RegExp(
  [
    "[\xc2-\xdf][\x80-\xbf]",
    "(?:\xe0[\xa0-\xbf]|\xed[\x80-\x9f]|[\xe1-\xec\xee\xef][\x80-\xbf])[\x80-\xbf]?",
    "(?:\xf0[\x90-\xbf]|\xf4[\x80-\x8f]|[\xf1-\xf3][\x80-\xbf])[\x80-\xbf]{0,2}",
    "[\x80-\xff]",
  ].join("|"),
  "g",
);

/** @param {string} binary */
function fromUtf8(binary) {
  try {
    return decodeURIComponent(escape(binary));
  } catch (error) {
    if (error instanceof URIError) return null;
    throw error;
  }
}

class TextDecoder {
  encoding = "utf-8";

  constructor(label = "utf-8", { fatal = false, ignoreBOM = false } = {}) {
    if (!/^utf-?8$/i.test(label)) throw new RangeError(`a plugin can decode only UTF-8, not ${label}`);
    this.fatal = fatal;
    this.ignoreBOM = ignoreBOM;
  }

  /** @param {ArrayBufferView | ArrayBuffer} data */
  decode(data = new Uint8Array(), { stream = false } = {}) {
    if (stream) throw new RangeError("a plugin can't decode a stream: decode all bytes at once");
    const binary = atob(bytesOf(data).toBase64());
    let text = fromUtf8(binary);
    if (text === null && this.fatal) throw new TypeError("the bytes are not valid UTF-8");
    text ??= binary.replace(SEQUENCE, (sequence) => fromUtf8(sequence) ?? "\ufffd");
    return !this.ignoreBOM && text.startsWith("\ufeff") ? text.slice(1) : text;
  }
}

function noTimer() {
  throw new Error("a plugin has no timers: it runs only while it is called");
}

Math.random = () => ((randomBits() >>> 11) * 2 ** 32 + randomBits()) / 2 ** 53;
Date.now = () => startMs + Math.floor(elapsedMs());
Object.assign(globalThis, {
  clearInterval() {},
  clearTimeout() {},
  console,
  crypto,
  Date: new Proxy(Date, {
    apply: () => new Date().toString(),
    construct: (date, given, target) => Reflect.construct(date, given.length > 0 ? given : [Date.now()], target),
  }),
  mks: { parameter },
  performance: { now: elapsedMs, timeOrigin: 0 },
  setInterval: noTimer,
  setTimeout: noTimer,
  TextDecoder,
  TextEncoder,
});
Date.prototype.constructor = Date;
