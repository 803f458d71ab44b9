import { hash } from "node:crypto";

/** The default of a node's `limits.key_bytes_max`. */
const KEY_BYTES_MAX = 4096;

/**
 * Shortens a key that a node would refuse to its beginning and a hash. Frameworks make keys from URLs and the like.
 * A malformed string stays as it is, for the client to refuse.
 */
export function fitted(key: string): string {
  if (Buffer.byteLength(key) <= KEY_BYTES_MAX || !key.isWellFormed()) return key;
  const digest = hash("sha256", key);
  const { read } = new TextEncoder().encodeInto(key, new Uint8Array(KEY_BYTES_MAX - digest.length));
  return key.slice(0, read) + digest;
}
