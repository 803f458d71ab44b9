// grpc-js can't end a handshake. One with a frozen or unreachable node would keep the process alive after `close`, for
// minutes or permanently. Credentials are the only part of grpc-js that sees sockets, so this module hooks into them.

import { connect, type Socket } from "node:net";
import type { ChannelCredentials } from "@grpc/grpc-js";
import type { Address } from "./settings.js";

const CONNECT_TIMEOUT = 10_000;

/** The sockets to one node. */
export class Sockets {
  /** The number of connections that have ended. After each, the address may lead to another process. */
  losses = 0;
  readonly #address: Address;
  readonly #open = new Set<Socket>();
  #isClosed = false;

  constructor(address: Address) {
    this.#address = address;
  }

  /** Returns credentials whose handshakes have a time limit, and whose sockets `close` destroys. */
  track(credentials: ChannelCredentials): ChannelCredentials {
    const tracking: ChannelCredentials = Object.create(credentials);
    tracking._createSecureConnector = (target, options, callCredentials) => {
      const connector = credentials._createSecureConnector(target, options, callCredentials);
      return {
        waitForReady: () => (options["grpc.enable_http_proxy"] ? connector.waitForReady() : this.#checkReachable()),
        connect: async (socket) => {
          this.#add(socket).once("close", () => this.losses++);
          // The kernel of a frozen machine accepts connections. grpc-js would wait for its first frame without end.
          let secured: Socket | undefined;
          const timer = setTimeout(() => secured?.bytesRead || socket.destroy(), CONNECT_TIMEOUT).unref();
          socket.once("close", () => clearTimeout(timer));
          const connected = await connector.connect(socket);
          secured = connected.socket;
          return connected;
        },
        getCallCredentials: () => connector.getCallCredentials(),
        destroy: () => connector.destroy(),
      };
    };
    return tracking;
  }

  close(): void {
    this.#isClosed = true;
    for (const socket of this.#open) socket.destroy();
  }

  /** grpc-js shows its socket only when that has connected. So it may dial only an address that has just answered. */
  #checkReachable(): Promise<void> {
    return new Promise((resolve, reject) => {
      const { host, port } = this.#address;
      const socket = this.#add(connect({ host, port, timeout: CONNECT_TIMEOUT }));
      socket.on("error", (error) => reject(error instanceof AggregateError ? error.errors[0] : error));
      socket.once("timeout", () => socket.destroy());
      socket.once("close", () => reject(new Error("the address does not answer")));
      socket.once("connect", () => {
        resolve();
        socket.destroy();
      });
    });
  }

  #add(socket: Socket): Socket {
    if (this.#isClosed) return socket.destroy();
    this.#open.add(socket);
    return socket.unref().once("close", () => this.#open.delete(socket));
  }
}
