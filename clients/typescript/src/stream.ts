// One gRPC stream, with promises and timeouts instead of events.

import * as grpc from "@grpc/grpc-js";
import type { Connection } from "./connection.js";
import { UnavailableError } from "./errors.js";
import { Failure } from "./failure.js";
import type { Init, Rpc } from "./rpc.js";

/** Methods throw a `Failure`, or the reason of the signal. The owner must call `cancel` unless the stream has ended. */
export class Stream<Q, R> {
  readonly address: string;
  /** The response headers, or the trailers if the node refused the call at once. */
  headers: grpc.Metadata | undefined;
  readonly #call: grpc.ClientDuplexStream<Buffer, R>;
  readonly #waiters = new Set<() => void>();
  #status: grpc.StatusObject | undefined;
  #isCancelled = false;

  constructor(
    connection: Connection,
    private readonly rpc: Rpc<Q, R>,
    metadata: grpc.Metadata,
    private readonly signal?: AbortSignal,
  ) {
    this.address = connection.address;
    // On the wire, a server stream is a bidirectional stream with one request.
    this.#call = connection.client.makeBidiStreamRequest(rpc.path, (bytes: Buffer) => bytes, rpc.decode, metadata);
    const wake = () => this.#wake();
    const abort = () => this.cancel();
    signal?.addEventListener("abort", abort);
    this.#call.on("readable", wake).on("drain", wake).on("error", wake);
    this.#call.on("metadata", (headers: grpc.Metadata) => {
      this.headers = headers;
      wake();
    });
    this.#call.on("status", (status: grpc.StatusObject) => {
      signal?.removeEventListener("abort", abort);
      this.#status = status;
      this.headers ??= status.metadata;
      wake();
    });
  }

  /** Waits until the node has accepted the call. */
  async accepted(timeoutMs: number): Promise<void> {
    await this.#until(() => this.headers !== undefined, timeoutMs);
    if (this.#status && this.#status.code !== grpc.status.OK && this.#call.readableLength === 0) {
      throw Failure.of(this.#status);
    }
  }

  /** Sends a request. If the stream has ended, the next read reports why. */
  send(request: Init<Q>): void {
    this.sendEncoded(this.rpc.encode(request));
  }

  sendEncoded(request: Buffer): void {
    if (!this.hasEnded) this.#call.write(request);
  }

  /** Waits until flow control has room for more requests, or until the stream has ended. */
  async drained(timeoutMs: number): Promise<void> {
    await this.#until(() => !this.#call.writableNeedDrain, timeoutMs);
  }

  /** Tells the node that no more requests follow. */
  end(): void {
    this.#call.end();
  }

  get hasEnded(): boolean {
    return this.#status !== undefined || this.#isCancelled;
  }

  /** Returns the next response, or `undefined` at the regular end of the stream. */
  async next(timeoutMs = Infinity): Promise<R | undefined> {
    let response = null as R | null;
    await this.#until(() => (response = this.#call.read()) !== null, timeoutMs);
    if (response !== null) return response;
    if (this.#status?.code === grpc.status.OK) return undefined;
    throw this.#status ? Failure.of(this.#status) : ended();
  }

  /** Returns the next response of a stream that must not end yet. */
  async expect(timeoutMs = Infinity): Promise<R> {
    const response = await this.next(timeoutMs);
    if (response === undefined) throw ended();
    return response;
  }

  cancel(): void {
    if (!this.hasEnded) this.#call.cancel();
    this.#isCancelled = true;
    this.#wake();
  }

  async #until(isDone: () => boolean, timeoutMs: number): Promise<void> {
    let hasTimedOut = false;
    let timer: NodeJS.Timeout | undefined;
    const expire = () => {
      hasTimedOut = true;
      this.#wake();
    };
    try {
      for (;;) {
        this.signal?.throwIfAborted();
        if (isDone() || this.hasEnded) return;
        if (hasTimedOut) throw Failure.timedOut(timeoutMs);
        if (timeoutMs !== Infinity) timer ??= setTimeout(expire, timeoutMs);
        await new Promise<void>((resolve) => this.#waiters.add(resolve));
      }
    } finally {
      clearTimeout(timer);
    }
  }

  #wake(): void {
    for (const resolve of this.#waiters) resolve();
    this.#waiters.clear();
  }
}

function ended(): Failure {
  return new Failure("lost", new UnavailableError("the node ended the stream"));
}
