// grpc-js can't end a handshake. One with a frozen or unreachable node would keep the process alive after `close`, for
// minutes or permanently. Credentials are the only part of grpc-js that runs for each connection, so this module hooks
// into them.

import { subscribe, unsubscribe } from "node:diagnostics_channel";
import type { Socket } from "node:net";
import type { ChannelCredentials } from "@grpc/grpc-js";

const CONNECT_TIMEOUT = 10_000;
const NEW_SOCKETS = "net.client.socket";

/** The sockets to one node. */
export class Sockets {
  /** The number of connections that have ended. After each, the address may lead to another process. */
  losses = 0;
  readonly #open = new Set<Socket>();
  #isClosed = false;

  /**
   * Returns credentials whose handshakes have a time limit, and whose sockets `close` destroys. Each connection gets
   * its credentials from `current`.
   */
  track(current: () => ChannelCredentials): ChannelCredentials {
    const first = current();
    const tracking: ChannelCredentials = Object.create(first);
    tracking._createSecureConnector = (...target) => {
      const connector = first._createSecureConnector(...target);
      return {
        waitForReady: () => withNextSocket((socket) => this.#dials(socket)),
        connect: async (socket) => {
          this.#add(socket).once("close", () => this.losses++);
          // The kernel of a frozen machine accepts connections. grpc-js would wait for its first frame without end.
          let secured: Socket | undefined;
          limit(socket, () => Boolean(secured?.bytesRead));
          const connected = await current()
            ._createSecureConnector(...target)
            .connect(socket);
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

  #dials(socket: Socket): void {
    limit(this.#add(socket), () => !socket.connecting, new Error("the address does not answer"));
  }

  #add(socket: Socket): Socket {
    if (this.#isClosed) return socket.destroy();
    this.#open.add(socket);
    return socket.unref().once("close", () => this.#open.delete(socket));
  }
}

function limit(socket: Socket, hasAnswered: () => boolean, error?: Error): void {
  const timer = setTimeout(() => hasAnswered() || socket.destroy(error), CONNECT_TIMEOUT).unref();
  socket.once("close", () => clearTimeout(timer));
}

/**
 * grpc-js shows its socket only when that has connected, but dials in the microtasks that follow this promise. These
 * get a turn of the event loop of their own, so any socket that Node.js reports meanwhile is that of grpc-js.
 */
function withNextSocket(take: (socket: Socket) => void): Promise<void> {
  // Node.js reports a socket before it dials, and would then undo a `destroy`.
  const report = (message: unknown) => queueMicrotask(() => take((message as { socket: Socket }).socket));
  return new Promise((resolve) => {
    setImmediate(() => {
      subscribe(NEW_SOCKETS, report);
      resolve();
      queueMicrotask(() => process.nextTick(unsubscribe, NEW_SOCKETS, report));
    });
  });
}
