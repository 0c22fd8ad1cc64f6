// Serializable transactions with optimistic concurrency control.
//
// A transaction remembers what it reads and buffers what it writes. It commits one batch that has a precondition for
// every document that was read. The server keeps no locks and no state for an open transaction.

import type { Caller } from "./caller.js";
import * as documents from "./documents.js";
import type { Condition, Document, DocumentData, DocumentMetadata, Patch, PatchSettings } from "./documents.js";
import { hasReason, InvalidError } from "./errors.js";
import * as proto from "./generated/rookery/document/v1/document.js";
import { backoffMs, sleep } from "./retry.js";
import { type Init, rpcs } from "./rpc.js";

const { batchWrite, getDocuments } = rpcs(proto.DocumentServiceDefinition);

type Write = Init<proto.Write>;

/** Runs `body` and commits its writes. After a conflict, runs it again up to `retriesMax` times. */
export async function runTransaction<T>(
  caller: Caller,
  database: string,
  body: (transaction: Transaction) => T | Promise<T>,
  retriesMax: number,
): Promise<T> {
  for (let retries = 0; ; retries++) {
    const unit = caller.inUnitOfWork(caller.settings.unit);
    const transaction = new Transaction(async (ids) => (await unit.unary(getDocuments, { database, ids })).documents);
    const [result] = await Promise.allSettled([(async () => body(transaction))()]);
    // A body that has failed may have seen an inconsistent state, so its reads are validated too.
    if (result.status === "rejected") transaction.rollback();
    try {
      const writes = transaction.finish();
      if (writes.length > 0) await unit.unary(batchWrite, { database, writes });
    } catch (error) {
      if (!hasReason(error, "CONCURRENCY")) throw result.status === "rejected" ? result.reason : error;
      if (retries >= retriesMax) throw error;
      await sleep(backoffMs(caller.settings.retry, retries + 1), caller.settings.signal);
      continue;
    }
    if (result.status === "rejected") throw result.reason;
    return result.value;
  }
}

/** One attempt of a transaction. Only the last write of each document or value is sent. */
export class Transaction {
  readonly #read: (ids: string[]) => Promise<proto.Document[]>;
  /** The documents as they were first read; `undefined` for those that did not exist. */
  readonly #reads = new Map<string, proto.Document | undefined>();
  /** The number of read calls. Each reads its own snapshot. */
  #snapshots = 0;
  readonly #documents = new Map<string, Write>();
  /** Puts with a generated ID. Several of them can have the same prefix. */
  #generated: Write[] = [];
  readonly #values = new Map<string, Write>();
  /** The amounts to add, by document ID and counter name. */
  readonly #counters = new Map<string, Map<string, bigint>>();
  #isFinished = false;

  /** @internal */
  constructor(read: (ids: string[]) => Promise<proto.Document[]>) {
    this.#read = read;
  }

  /** Reads a document. Reads are repeatable, and see this transaction's puts and deletes. */
  async get<T = DocumentData>(id: string): Promise<Document<T> | null> {
    return (await this.getMany<T>([id]))[0] ?? null;
  }

  /** Reads up to 1,000 documents with one call. Returns one item for each ID, in the same order. */
  async getMany<T = DocumentData>(ids: readonly string[]): Promise<(Document<T> | null)[]> {
    this.#checkOpen();
    const unread = [...new Set(ids)].filter((id) => !this.#reads.has(id));
    if (unread.length > 0) {
      const found = new Map((await this.#read(unread)).map((document) => [document.id, document]));
      // A concurrent read may have returned one of them first. The commit must validate that version.
      for (const id of unread) if (!this.#reads.has(id)) this.#reads.set(id, found.get(id));
      this.#snapshots++;
    }
    return ids.map((id) => this.#view(id)).map((document) => (document ? documents.toDocument<T>(document) : null));
  }

  /** Stores a document. If `id` ends in `/`, the server appends a number; use `reserveIds` if you need to know it. */
  put(id: string, data: object, metadata?: DocumentMetadata): void {
    this.#checkOpen();
    const put = documents.putMessage(data, metadata);
    if (id.endsWith("/")) return void this.#generated.push({ id, put });
    const earlier = this.#documents.get(id);
    put.collection ??= earlier?.delete ? "" : (earlier?.put ?? earlier?.patch)?.collection;
    this.#documents.set(id, { id, put });
  }

  /** Deletes a document with its counters and attachments. A later put cancels the delete, so that those stay. */
  delete(id: string): void {
    this.#checkOpen();
    this.#counters.delete(id);
    this.#documents.set(id, { id, delete: {} });
  }

  /** Patches a document. This cannot cause a conflict unless the transaction has also read the document. */
  patch(id: string, patch: Patch, settings?: PatchSettings): void {
    this.#checkOpen();
    if (this.#documents.has(id)) {
      throw new InvalidError(`cannot patch ${id}: the transaction has already written it; combine the changes`);
    }
    this.#documents.set(id, { id, patch: documents.patchMessage(patch, settings) });
  }

  /** Stores a compare-exchange value. To update one, read it with `Database.getValue` in the body, and pass its etag. */
  putValue(key: string, data: unknown, options?: Condition & { expiresAt?: Date }): void {
    this.#writeValue({ ...options, op: "putValue", id: key, data });
  }

  deleteValue(key: string, condition?: Condition): void {
    this.#writeValue({ ...condition, op: "deleteValue", id: key });
  }

  addToCounter(id: string, name: string, amount: number | bigint): void {
    this.#checkOpen();
    const counters = this.#counters.get(id) ?? new Map<string, bigint>();
    counters.set(name, documents.toInt64((counters.get(name) ?? 0n) + documents.toInt64(amount)));
    this.#counters.set(id, counters);
  }

  /** Discards all writes so far. The reads are still validated. */
  rollback(): void {
    this.#documents.clear();
    this.#generated = [];
    this.#values.clear();
    this.#counters.clear();
  }

  /** @internal Returns the batch to commit, which is empty if there is nothing to write or to validate. */
  finish(): Write[] {
    this.#isFinished = true;
    const writes = new Map(this.#documents);
    for (const [id, stored] of this.#reads) {
      const precondition = stored ? { etag: stored.etag } : { mustNotExist: true };
      writes.set(id, { ...(writes.get(id) ?? { id, check: {} }), precondition });
    }
    const batch = [...writes.values(), ...this.#generated, ...this.#values.values()];
    for (const [id, counters] of this.#counters) {
      for (const [name, add] of counters) batch.push({ id, addToCounter: { name, add } });
    }
    // Reads from a single linearizable snapshot are already consistent.
    return this.#snapshots <= 1 && batch.every((write) => write.check) ? [] : batch;
  }

  /** The first condition on a key is kept, because it guards the stored value. */
  #writeValue(write: documents.Write): void {
    this.#checkOpen();
    const message = documents.writeMessage(write);
    message.precondition = this.#values.get(write.id)?.precondition ?? message.precondition;
    this.#values.set(write.id, message);
  }

  /** Returns a document that was read, with its pending write applied. */
  #view(id: string): proto.Document | undefined {
    const stored = this.#reads.get(id);
    const write = this.#documents.get(id);
    if (write?.patch) {
      throw new InvalidError(
        `cannot read ${id}: its patch is not applied until the commit; read it before patching it`,
      );
    }
    if (!write?.put) return write ? undefined : stored;
    return proto.Document.fromPartial({ ...write.put, id, collection: write.put.collection ?? stored?.collection });
  }

  /** Without this check, a forgotten `await` would lose writes silently. */
  #checkOpen(): void {
    if (this.#isFinished) throw new InvalidError("the transaction has ended; await all work within its body");
  }
}
