// Addresses, TLS and the token of a client.

import { X509Certificate } from "node:crypto";
import { readFileSync } from "node:fs";
import { isIP, isIPv4, isIPv6 } from "node:net";
import { join, resolve } from "node:path";
import { checkServerIdentity, createSecureContext, type SecureContext } from "node:tls";
import { debuglog } from "node:util";
import { type ChannelCredentials, type ChannelOptions, credentials, Metadata, type VerifyOptions } from "@grpc/grpc-js";
import { type Checks, check, checkOptions, toList } from "../arguments.js";
import { quoted } from "../entries.js";

const CLIENT_PORT = 7400;
const ADDRESS = /^(?:(?:http|grpc|tcp):\/\/)?(?:\[([\da-f:.]+)\]|([\w.-]+))(?::(\d{1,5}))?\/?$/i;
const ATTEMPT_TIMEOUT = 5_000;
/** By default, nodes refuse a request with a longer deadline. */
const ATTEMPT_TIMEOUT_MAX = 60_000;
const SERVER_NAME = "grpc.ssl_target_name_override";
const PEM_BEGIN = "-----BEGIN ";
const PEM_END = /-----END [^-]+-----/;

const debug = debuglog("mks-client");

/** Each file is given by its path, or by its content in PEM format. Files are read again for each connection. */
export interface Tls {
  /** A directory from `mks cert user`. Its `ca.crt`, `tls.crt` and `tls.key` are the defaults of the other options. */
  directory?: string | undefined;
  /** The certificates of the authorities to trust. Default: the public authorities that Node.js knows. */
  ca?: string | Uint8Array | undefined;
  /** The client certificate. */
  cert?: string | Uint8Array | undefined;
  /** The private key of the client certificate. */
  key?: string | Uint8Array | undefined;
}

const TLS: Checks<Tls> = { directory: check.name, ca: check.data, cert: check.data, key: check.data };

export interface ConnectionOptions {
  /** Turns on TLS, with or without a client certificate. */
  tls?: Tls | undefined;
  /** An API token or a login token. */
  token?: string | undefined;
  /** The time that one node gets to answer, at most 60,000. Default: 5,000. */
  attemptTimeoutMs?: number | undefined;
  /** False: use only the given addresses, and don't send requests to the owners of their keys. */
  route?: boolean | undefined;
  /** The region that the client stays in, if there are regions. Default: that of the first address that answers. */
  region?: string | undefined;
  /** The region to use while it sees no node of the client's own region alive. It may lack the latest writes. */
  fallbackRegion?: string | undefined;
  /** Channel options of grpc-js, which replace the client's own. */
  grpcOptions?: ChannelOptions | undefined;
}

export const CONNECTION: Checks<ConnectionOptions> = {
  tls: check.object,
  token: check.name,
  attemptTimeoutMs: check.duration,
  route: check.boolean,
  region: check.name,
  fallbackRegion: check.name,
  grpcOptions: check.object,
};

export interface Address {
  readonly host: string;
  readonly port: number;
  /** `HOST:PORT` */
  readonly text: string;
}

/** What all connections of a client have in common. */
export class Settings {
  readonly seeds: Address[];
  readonly attemptTimeout: number;
  readonly routes: boolean;
  readonly region: string;
  readonly fallbackRegion: string;
  readonly metadata = new Metadata();
  readonly #tls: (() => SecureContext) | undefined;
  readonly #channelOptions: ChannelOptions;
  readonly #hasPlainToken: boolean;

  constructor(addresses: string | Iterable<string> | undefined, options: ConnectionOptions) {
    const environment = addresses === undefined ? process.env : {};
    const tls = options.tls ?? tlsOf(environment);
    const token = options.token ?? environment.MKS_TOKEN;
    this.seeds = parseAddresses(addresses ?? environment.MKS_ADDR ?? "");
    this.attemptTimeout = Math.min(options.attemptTimeoutMs ?? ATTEMPT_TIMEOUT, ATTEMPT_TIMEOUT_MAX);
    this.routes = options.route ?? true;
    this.region = options.region ?? "";
    this.fallbackRegion = options.fallbackRegion ?? "";
    if (this.region === "all") {
      throw new TypeError('a client stays in one region; for requests to all, use client.options({ region: "all" })');
    }
    this.#tls = tls && contextsOf(tls);
    this.#channelOptions = { ...channelOptions(this.attemptTimeout), ...options.grpcOptions };
    this.#hasPlainToken = Boolean(token) && !tls;
    if (token) this.metadata.set("authorization", bearer(token));
    if (!this.seeds.every((seed) => this.allows(seed))) {
      throw new TypeError("a token must not travel to another machine in plain text; pass tls: { ca: CA_FILE }");
    }
  }

  /** The function returns the credentials for a new connection. */
  channelTo({ host, text }: Address): [() => ChannelCredentials, ChannelOptions] {
    const options = this.#channelOptions;
    const tls = this.#tls;
    if (!tls) return [credentials.createInsecure, options];
    if (!isIP(host) || options[SERVER_NAME]) return [() => credentials.createFromSecureContext(tls()), options];
    // grpc-js would send an IP address as the server's name, which TLS forbids and Node.js warns about. So the
    // handshake gets a reserved name, and the certificate is checked against the address.
    const verify: VerifyOptions = {
      // In some releases of Node.js, `checkServerIdentity` rejects every IPv6 address.
      checkServerIdentity: (_, cert) =>
        new X509Certificate(cert.raw).checkIP(host) ? undefined : checkServerIdentity(host, cert),
    };
    return [
      () => credentials.createFromSecureContext(tls(), verify),
      { "grpc.default_authority": text, ...options, [SERVER_NAME]: "mks.invalid" },
    ];
  }

  /** Whether a connection to the address keeps the token secret. */
  allows({ host }: Address): boolean {
    return !this.#hasPlainToken || host === "localhost" || host === "::1" || (isIPv4(host) && host.startsWith("127."));
  }
}

export function parseAddress(typed: string): Address | undefined {
  const [, ipv6, name, digits] = ADDRESS.exec(typed) ?? [];
  const host = ipv6 && isIPv6(ipv6) ? ipv6 : name;
  const port = Number(digits ?? CLIENT_PORT);
  if (!host || port < 1 || port > 65_535) return undefined;
  return { host, port, text: ipv6 ? `[${host}]:${port}` : `${host}:${port}` };
}

function parseAddresses(addresses: string | Iterable<string>): Address[] {
  const list = typeof addresses === "string" ? [addresses] : toList(addresses, "the addresses");
  for (const one of list) check.text(one, "an address");
  const parsed = new Map<string, Address>();
  for (const typed of list.join().match(/[^\s,]+/g) ?? []) {
    const address = parseAddress(typed);
    if (!address) {
      throw new TypeError(`${quoted(typed)} is not the address of a node; write HOST:PORT, and turn on TLS with tls`);
    }
    parsed.set(address.text, address);
  }
  if (parsed.size === 0) throw new TypeError("no node address is given; pass HOST:PORT, or set MKS_ADDR");
  return [...parsed.values()];
}

function tlsOf({ MKS_CA, MKS_CERTS }: NodeJS.ProcessEnv): Tls | undefined {
  return MKS_CA || MKS_CERTS ? { ca: MKS_CA || undefined, directory: MKS_CERTS || undefined } : undefined;
}

/** grpc-js would quote a malformed value in its error, so the token is checked here. */
function bearer(typed: string): string {
  const token = typed.trim().replace(/^Bearer /, "");
  if (!/^[!-~]+$/.test(token)) throw new TypeError("a token is one word of ASCII; copy it whole, and nothing else");
  return `Bearer ${token}`;
}

/** Returns a function that reads the files again. While they are missing or half written, it keeps the last ones. */
function contextsOf(tls: Tls): () => SecureContext {
  checkOptions(tls, TLS);
  const [ca, cert, key] = [pemOf(tls, "ca", "ca.crt"), pemOf(tls, "cert", "tls.crt"), pemOf(tls, "key", "tls.key")];
  if (!cert !== !key) throw new TypeError("a client certificate needs both tls.cert and tls.key");
  const load = () => createSecureContext({ cert: cert?.(), key: key?.(), ca: ca?.() });
  let context = load();
  return () => {
    try {
      context = load();
    } catch (error) {
      debug("the TLS files can't be used, so the earlier ones stay: %s", error);
    }
    return context;
  };
}

/** Returns a function that reads the content of an option. */
function pemOf(tls: Tls, option: "ca" | "cert" | "key", file: string): (() => Buffer) | undefined {
  const given = tls[option] ?? (tls.directory && join(tls.directory, file));
  if (given === undefined) return undefined;
  // The program may change its working directory later.
  const source = typeof given === "string" && !given.includes(PEM_BEGIN) ? resolve(given) : Buffer.from(given);
  return () => {
    const content = typeof source === "string" ? readFileSync(source) : source;
    // Node.js would ignore a damaged authority, and grpc-js would only say that it can't connect.
    const last = content.lastIndexOf(PEM_BEGIN);
    if (last >= 0 && PEM_END.test(content.toString("latin1", last))) return content;
    throw new TypeError(`tls.${option} is not PEM; pass a file such as ${file}`);
  };
}

function channelOptions(attemptTimeout: number): ChannelOptions {
  const pingPeriod = Math.max(attemptTimeout, 1_000);
  return {
    // gRPC would follow `https_proxy` and `http_proxy`, which are usually set for other programs.
    "grpc.enable_http_proxy": 0,
    // A retry policy from DNS would repeat writes that are not safe to repeat.
    "grpc.service_config_disable_resolution": 1,
    "grpc.max_receive_message_length": 1 << 30,
    // The default window allows 64 KiB for each round trip.
    "grpc-node.flow_control_window": 1 << 20,
    // Without pings, a stream never notices that its node has frozen.
    "grpc.keepalive_time_ms": pingPeriod,
    "grpc.keepalive_timeout_ms": pingPeriod,
    // By default, gRPC waits up to two minutes before it connects to a restarted node.
    "grpc.initial_reconnect_backoff_ms": 100,
    "grpc.max_reconnect_backoff_ms": 1_000,
    "grpc.dns_min_time_between_resolutions_ms": 1_000,
    "grpc.use_local_subchannel_pool": 1,
    "grpc.enable_channelz": 0,
  };
}
