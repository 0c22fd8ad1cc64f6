// A change feed that survives the failure of nodes and connections.

import { type Caller, type CallOptions, Lifetime, Recovery } from "./caller.js";
import { type Document, type DocumentData, toDocument } from "./documents.js";
import { ClosedError, type RookeryError } from "./errors.js";
import { Failure } from "./failure.js";
import * as proto from "./generated/rookery/document/v1/change.js";
import { type Init, rpcs } from "./rpc.js";
import type { Stream } from "./stream.js";

const { watchChanges } = rpcs(proto.ChangeServiceDefinition);

/** Nodes send a message at least every 10 seconds. */
const IDLE_TIMEOUT_DEFAULT_MS = 25_000;

const KINDS = {
  [proto.ChangeKind.PUT]: "put",
  [proto.ChangeKind.DELETED]: "deleted",
  [proto.ChangeKind.LEFT_COLLECTION]: "leftCollection",
  [proto.ChangeKind.UNSPECIFIED]: "unknown",
  [proto.ChangeKind.UNRECOGNIZED]: "unknown",
} as const;

export interface WatchOptions extends CallOptions {
  /** A cursor, or the etag of a document. Without `after` and `fromStart`, only new changes are reported. */
  after?: string;
  /** Reports all existing documents first. */
  fromStart?: boolean;
  collection?: string;
  prefix?: string;
  withDocuments?: boolean;
  /** Ends the feed once it has caught up. */
  untilCurrent?: boolean;
  /** The feed reconnects if it waits this long for a message. Default: 25 seconds. */
  idleTimeoutMs?: number;
  /** Receives the cause whenever the feed starts to reconnect. */
  onInterruption?: (cause: RookeryError) => void;
}

export interface Change<T = DocumentData> {
  /** `leftCollection` is reported only to feeds of that collection. `unknown` comes from a newer node. */
  kind: "put" | "deleted" | "leftCollection" | "unknown";
  id: string;
  collection: string;
  /** Set only for a put. */
  etag: string;
  /** Set only for a put, and only with `withDocuments`. */
  document?: Document<T>;
  /** Resumes the feed after this change. */
  cursor: string;
}

/**
 * The changes of a database, for one reader at a time. If the stream ends, breaks or goes silent, the feed resumes from
 * its last cursor, on another node if possible. Leaving a `for await` loop closes it.
 */
export class ChangeFeed<T = DocumentData> implements AsyncIterable<Change<T>> {
  readonly #lifetime: Lifetime;
  readonly #options: WatchOptions;
  /** The request that resumes the feed after the last message. */
  readonly #request: Init<proto.WatchChangesRequest>;
  #stream: Stream<proto.WatchChangesRequest, proto.WatchChangesResponse> | undefined;
  #receiving: Promise<void> | undefined;
  /** The changes of the last message that the reader has not taken yet. */
  #changes: proto.Change[] = [];
  #cursor: string | undefined;
  #hasStarted = false;
  #isFinished = false;

  /** @internal */
  constructor(caller: Caller, database: string, options: WatchOptions = {}) {
    const { after, fromStart, collection, prefix, withDocuments, untilCurrent } = options;
    this.#lifetime = new Lifetime(caller.with(options));
    this.#options = options;
    this.#request = { database, after, fromStart, collection, prefix, withDocuments, untilCurrent };
    this.#cursor = after;
  }

  /** The position after the last change that was returned. Save it to continue after a restart of your program. */
  get cursor(): string | undefined {
    return this.#changes.length === 0 ? this.#request.after : this.#cursor;
  }

  /** Connects now instead of at the first read. The feed reports every change that is made after this has returned. */
  async open(): Promise<this> {
    if (!this.#hasStarted) await this.#receive();
    return this;
  }

  /** Waits for the next change. Returns `null` once the feed has ended. After an error, a new call loses nothing. */
  async next(): Promise<Change<T> | null> {
    try {
      while (this.#changes.length === 0 && !this.#isFinished) await this.#receive();
    } catch (error) {
      if (!this.#lifetime.isClosed) throw error;
    }
    const change = this.#lifetime.isClosed ? undefined : this.#changes.shift();
    if (!change) {
      this.close();
      return null;
    }
    const { kind, id, collection, etag, document, cursor } = change;
    this.#cursor = cursor;
    return { kind: KINDS[kind], id, collection, etag, document: document && toDocument<T>(document), cursor };
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<Change<T>, void> {
    try {
      for (let change; (change = await this.next());) yield change;
    } finally {
      this.close();
    }
  }

  /** Ends the feed, also while a reader is waiting. An open feed keeps the process alive. */
  close(): void {
    this.#lifetime.close(new ClosedError("the feed is closed"));
  }

  /** Receives one message. Concurrent callers share it, so that they never open two streams. */
  #receive(): Promise<void> {
    return (this.#receiving ??= this.#receiveWithRetries().finally(() => (this.#receiving = undefined)));
  }

  async #receiveWithRetries(): Promise<void> {
    const { caller } = this.#lifetime;
    const recovery = new Recovery(caller);
    for (;;) {
      const stream = (this.#stream ??= await caller.open(watchChanges, this.#request, "server"));
      try {
        return this.#advance(await stream.expect(this.#options.idleTimeoutMs ?? IDLE_TIMEOUT_DEFAULT_MS));
      } catch (thrown) {
        this.#stream = undefined;
        stream.cancel();
        if (thrown instanceof Failure && thrown.isResumable) this.#options.onInterruption?.(thrown.error);
        await recovery.after(thrown, stream);
      }
    }
  }

  #advance({ changes, cursor, current }: proto.WatchChangesResponse): void {
    this.#cursor = this.#request.after;
    this.#changes = changes;
    this.#request.after = cursor;
    this.#request.fromStart = false;
    this.#hasStarted = true;
    this.#isFinished = current && this.#request.untilCurrent === true;
  }
}
