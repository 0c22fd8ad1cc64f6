// The connection to one node. It knows whether a failed request can have been sent, which grpc-js does not report.

import { isIP, type Socket } from "node:net";
import { checkServerIdentity, connect, type SecureContext } from "node:tls";
import * as grpc from "@grpc/grpc-js";
import { hostOf } from "./context.js";
import { TlsError, UnavailableError } from "./errors.js";
import { Failure } from "./failure.js";

/** Timeout for name resolution, TCP and TLS together. */
const CONNECT_TIMEOUT_MS = 5000;
/** The limit of the nodes, plus room for framing. */
const MESSAGE_BYTES_MAX = 17 * 1024 * 1024;

const CHANNEL_OPTIONS: grpc.ChannelOptions = {
  // Pings detect a frozen node on streams that may be idle. Nodes accept them at this rate.
  "grpc.keepalive_time_ms": 10_000,
  "grpc.keepalive_timeout_ms": 5000,
  "grpc.keepalive_permit_without_calls": 1,
  "grpc.max_send_message_length": MESSAGE_BYTES_MAX,
  "grpc.max_receive_message_length": MESSAGE_BYTES_MAX,
  "grpc-node.flow_control_window": 4 * 1024 * 1024,
  "grpc.enable_channelz": 0,
  "grpc.enable_http_proxy": 0,
  "grpc.enable_retries": 0,
  "grpc.service_config_disable_resolution": 1,
  "grpc.use_local_subchannel_pool": 1,
};

/**
 * The headers of a request. grpc-js always offers gzip and has no option against it. The node would then compress every
 * response, which costs both sides more time than a small read itself.
 */
export class RequestHeaders extends grpc.Metadata {
  /** Tells the node when to stop working on the request. The header has at most eight digits. */
  setTimeout(timeoutMs: number): void {
    this.set("grpc-timeout", `${Math.min(Math.max(Math.ceil(timeoutMs), 1), 99_999_999)}m`);
  }

  override set(key: string, value: grpc.MetadataValue): void {
    if (key !== "grpc-accept-encoding") super.set(key, value);
  }

  override clone(): grpc.Metadata {
    const copy = new RequestHeaders();
    copy.merge(this);
    return copy;
  }
}

export class Connection {
  readonly client: grpc.Client;
  readonly #handshakes: Handshakes;
  #connecting: Promise<Failure | undefined> | undefined;
  #isClosed = false;

  /** `serverName` is the name to expect in the node's certificate, if that is not the host of the address. */
  constructor(
    readonly address: string,
    tls: SecureContext,
    serverName?: string,
  ) {
    const host = hostOf(address);
    if (host === undefined) throw notSent(`invalid address ${JSON.stringify(address)}: expected host:port`);
    this.#handshakes = new Handshakes(tls, serverName ?? host);
    this.client = new grpc.Client(`dns:${address}`, this.#handshakes, CHANNEL_OPTIONS);
  }

  get isReady(): boolean {
    return this.client.getChannel().getConnectivityState(false) === grpc.connectivityState.READY;
  }

  get isClosed(): boolean {
    return this.#isClosed;
  }

  /** Waits until the connection is ready. After a failure it is closed, so the next attempt has no backoff of grpc-js. */
  async connect(timeoutMs: number, signal?: AbortSignal): Promise<void> {
    this.#connecting ??= this.#connect().finally(() => (this.#connecting = undefined));
    const failure = await new Promise<Failure | undefined>((resolve) => {
      const finish = (result?: Failure) => {
        clearTimeout(timer);
        signal?.removeEventListener("abort", giveUp);
        resolve(result);
      };
      const giveUp = () => finish(this.#timedOut());
      const timer = setTimeout(giveUp, timeoutMs);
      signal?.addEventListener("abort", giveUp);
      void this.#connecting?.then(finish);
    });
    signal?.throwIfAborted();
    if (failure) throw failure;
    if (this.#isClosed) throw notSent(`the connection to ${this.address} was closed`);
  }

  /** Ends all calls. The sockets are destroyed, because a frozen node would keep them and the process alive. */
  close(): void {
    this.#isClosed = true;
    this.client.close();
    this.#handshakes.close();
  }

  async #connect(): Promise<Failure | undefined> {
    const channel = this.client.getChannel();
    const deadline = Date.now() + CONNECT_TIMEOUT_MS;
    let failure: Failure | undefined;
    this.#handshakes.error = undefined;
    while (!failure) {
      const state = channel.getConnectivityState(!this.#isClosed);
      if (state === grpc.connectivityState.READY) return undefined;
      if (state === grpc.connectivityState.TRANSIENT_FAILURE || this.#isClosed) failure = this.#refused();
      else if (await new Promise((resolve) => channel.watchConnectivityState(state, deadline, resolve))) {
        failure = this.#timedOut();
      }
    }
    this.close();
    return failure;
  }

  #timedOut(): Failure {
    return notSent(`the connection to ${this.address} timed out`);
  }

  #refused(): Failure {
    const cause = this.#handshakes.error;
    if (!cause) return notSent(`cannot connect to ${this.address}: the node is down, or its address is wrong`);
    // A broken connection can be retried. A rejected certificate needs an administrator.
    if (cause.syscall || cause.code === "ECONNRESET") {
      return notSent(`cannot connect to ${this.address}: ${cause.message}`);
    }
    const advice = "check that the package belongs to this cluster and has its current CA";
    const message = `the TLS handshake with ${this.address} failed: ${cause.message.trim()}; ${advice}`;
    return new Failure("unfit", new TlsError(message, { cause }));
  }
}

function notSent(message: string): Failure {
  return new Failure("not-sent", new UnavailableError(message));
}

/**
 * Channel credentials that keep their sockets and the error of the last handshake. grpc-js marks this extension point
 * as experimental, so package.json allows only one minor version.
 */
class Handshakes extends grpc.ChannelCredentials {
  error: NodeJS.ErrnoException | undefined;
  readonly #sockets = new Set<Socket>();
  #isClosed = false;

  constructor(
    private readonly tls: SecureContext,
    private readonly name: string,
  ) {
    super();
  }

  close(): void {
    this.#isClosed = true;
    for (const socket of this.#sockets) socket.destroy();
  }

  override _isSecure(): boolean {
    return true;
  }

  override _equals(other: grpc.ChannelCredentials): boolean {
    return this === other;
  }

  override _createSecureConnector(): grpc.experimental.SecureConnector {
    return {
      connect: (socket) => this.#handshake(socket),
      waitForReady: async () => {},
      getCallCredentials: () => grpc.CallCredentials.createEmpty(),
      destroy() {},
    };
  }

  #handshake(tcp: Socket): Promise<grpc.experimental.SecureConnectResult> {
    return new Promise((resolve, reject) => {
      if (this.#isClosed) throw new Error("the connection is closed");
      const socket = connect({
        socket: tcp,
        secureContext: this.tls,
        ALPNProtocols: ["h2"],
        servername: isIP(this.name) ? undefined : this.name,
        checkServerIdentity: (_, certificate) => checkServerIdentity(this.name, certificate),
        // Overrides NODE_TLS_REJECT_UNAUTHORIZED.
        rejectUnauthorized: true,
      });
      this.#sockets.add(tcp);
      tcp.once("close", () => this.#sockets.delete(tcp));
      socket.once("secureConnect", () => resolve({ socket, secure: true }));
      socket.on("error", (error) => reject((this.error = error)));
      socket.once("close", () => reject(new Error("the connection was closed")));
    });
  }
}
