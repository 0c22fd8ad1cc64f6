// A subscription worker that survives the failure of nodes and connections.

import { randomUUID } from "node:crypto";
import { type Caller, type CallOptions, Lifetime, Recovery } from "./caller.js";
import { type Document, type DocumentData, toDocument } from "./documents.js";
import { ClosedError, InvalidError } from "./errors.js";
import * as proto from "./generated/rookery/document/v1/subscription.js";
import { rpcs } from "./rpc.js";
import type { Stream } from "./stream.js";

const { consume } = rpcs(proto.SubscriptionServiceDefinition);

const CLOSE_TIMEOUT_MS = 5000;
/** An idle stream that has lasted this long was healthy, so earlier failures no longer count. */
const HEALTHY_AFTER_MS = 15_000;

const MODES = {
  fail: proto.ConsumeMode.UNSPECIFIED,
  wait: proto.ConsumeMode.WAIT,
  takeOver: proto.ConsumeMode.TAKE_OVER,
};

type ConsumeStream = Stream<proto.ConsumeRequest, proto.ConsumeResponse>;

export interface WorkerOptions extends CallOptions {
  /** What happens if another worker holds the subscription. The default is to fail with `SUBSCRIPTION_IN_USE`. */
  ifInUse?: "fail" | "wait" | "takeOver";
  /** Maximum number of documents per batch: 256 by default, and at most 4,096. */
  batchSize?: number;
  /** The UUID of the worker. Default: a random one. */
  id?: string;
}

export interface Batch<T = DocumentData> {
  documents: Document<T>[];
  cursor: string;
  /** Stores the progress. Once this has succeeded, the documents are not delivered again until they change. */
  acknowledge(): Promise<void>;
}

/**
 * Receives the documents of a subscription, at least once. If its stream breaks, the worker reconnects with the same
 * ID, on another node if possible. Leaving a `for await` loop closes it.
 */
export class Worker<T = DocumentData> implements AsyncIterable<Batch<T>> {
  readonly #lifetime: Lifetime;
  readonly #open: proto.ConsumeOpen;
  #stream: ConsumeStream | undefined;
  #awaitsAcknowledgement = false;
  #isBusy = false;
  #closing: Promise<void> | undefined;

  /** @internal */
  constructor(caller: Caller, database: string, name: string, options: WorkerOptions = {}) {
    const { ifInUse = "fail", batchSize = 0, id = randomUUID() } = options;
    this.#lifetime = new Lifetime(caller.with(options));
    this.#open = { database, name, worker: id, mode: MODES[ifInUse], documentsMax: batchSize };
  }

  /** Waits for the next batch, or returns `null` once the worker is closed. An unacknowledged batch comes again. */
  async next(): Promise<Batch<T> | null> {
    try {
      const { documents, cursor } = await this.#exclusively(() => this.#receive());
      const acknowledge = () => this.#exclusively(() => this.#acknowledge(cursor));
      return { documents: documents.map((document) => toDocument<T>(document)), cursor, acknowledge };
    } catch (error) {
      if (this.#closing) return null;
      throw error;
    }
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<Batch<T>, void> {
    try {
      for (let batch; (batch = await this.next());) yield batch;
    } finally {
      await this.close();
    }
  }

  /** Ends the stream, and waits until the subscription is free for another worker. */
  close(): Promise<void> {
    return (this.#closing ??= this.#close());
  }

  async #close(): Promise<void> {
    try {
      this.#stream?.end();
      while (await this.#stream?.next(CLOSE_TIMEOUT_MS));
    } catch {
      // The node also frees the subscription if the stream is cancelled or broken.
    }
    this.#lifetime.close(closed());
  }

  async #receive(): Promise<proto.SubscriptionBatch> {
    if (this.#awaitsAcknowledgement) {
      // Only a new stream repeats a batch. The old one keeps the hold until then.
      const old = this.#stream;
      await this.#connect();
      old?.cancel();
      this.#awaitsAcknowledgement = false;
    }
    const batch = await this.#withRetries(async (stream) => {
      for (;;) {
        const { batch } = await stream.expect();
        if (batch) return batch;
      }
    });
    this.#open.mode = proto.ConsumeMode.RESUME;
    this.#awaitsAcknowledgement = true;
    return batch;
  }

  async #acknowledge(cursor: string): Promise<void> {
    this.#awaitsAcknowledgement = true;
    await this.#withRetries(async (stream) => {
      stream.send({ acknowledge: cursor });
      // A batch that arrives before the confirmation is outdated.
      while ((await stream.expect(this.#lifetime.caller.settings.timeoutMs)).acknowledged !== cursor);
    });
    this.#awaitsAcknowledgement = false;
  }

  async #withRetries<R>(exchange: (stream: ConsumeStream) => Promise<R>): Promise<R> {
    let recovery = new Recovery(this.#lifetime.caller);
    for (;;) {
      const stream = this.#stream ?? (await this.#connect());
      const start = performance.now();
      try {
        return await exchange(stream);
      } catch (thrown) {
        if (this.#closing) throw closed();
        this.#stream = undefined;
        const wasIdle = !this.#awaitsAcknowledgement && performance.now() - start >= HEALTHY_AFTER_MS;
        if (wasIdle) recovery = new Recovery(this.#lifetime.caller);
        await recovery.after(thrown, stream);
      }
    }
  }

  async #connect(): Promise<ConsumeStream> {
    this.#stream = await this.#lifetime.caller.open(consume, { open: this.#open }, "duplex");
    // Otherwise a reconnecting worker could take the subscription back from its successor.
    if (this.#open.mode !== proto.ConsumeMode.WAIT) this.#open.mode = proto.ConsumeMode.RESUME;
    return this.#stream;
  }

  /** Concurrent calls would take each other's responses from the stream. */
  async #exclusively<R>(work: () => Promise<R>): Promise<R> {
    if (this.#closing) throw closed();
    if (this.#isBusy) throw new InvalidError("the worker is busy; await each `next` and `acknowledge` before the next");
    this.#isBusy = true;
    return work().finally(() => (this.#isBusy = false));
  }
}

function closed(): ClosedError {
  return new ClosedError("the worker is closed");
}
