// The calls to one database.

import { type AttachmentContent, download, upload } from "./attachments.js";
import { type BulkDocument, bulkInsert, type BulkOptions, type BulkResult } from "./bulk.js";
import { type Caller, type CallOptions, type ClientOptions, requestIdOf, type WriteOptions } from "./caller.js";
import { ChangeFeed, type WatchOptions } from "./changes.js";
import type { Condition, Document, DocumentData, DocumentMetadata, Patch, PatchSettings } from "./documents.js";
import { patchMessage, precondition, putMessage, toDocument, toValue, writeMessage } from "./documents.js";
import type { Value, Write } from "./documents.js";
import { NotFoundError } from "./errors.js";
import { DatabaseServiceDefinition } from "./generated/rookery/database/v1/database.js";
import { AttachmentServiceDefinition } from "./generated/rookery/document/v1/attachment.js";
import * as proto from "./generated/rookery/document/v1/document.js";
import { type Revision, RevisionServiceDefinition } from "./generated/rookery/document/v1/revision.js";
import { type Subscription, SubscriptionServiceDefinition } from "./generated/rookery/document/v1/subscription.js";
import type { Operation } from "./generated/rookery/operation/v1/operation.js";
import { encodeJson } from "./json.js";
import { waitForOperation } from "./operations.js";
import { type Cursor, paged, Query, type QueryOptions, type ReadOptions } from "./query.js";
import { rpcs } from "./rpc.js";
import { Worker, type WorkerOptions } from "./subscriptions.js";
import { runTransaction, type Transaction } from "./transaction.js";

const documents = rpcs(proto.DocumentServiceDefinition);
const revisions = rpcs(RevisionServiceDefinition);
const subscriptions = rpcs(SubscriptionServiceDefinition);
const { deleteAttachment } = rpcs(AttachmentServiceDefinition);
const { getDatabaseStatistics } = rpcs(DatabaseServiceDefinition);

const TRANSACTION_RETRIES_DEFAULT = 5;

export interface ListOptions extends ReadOptions {
  prefix?: string;
  /** Items per call: 100 by default, and at most 1,000. */
  pageSize?: number;
}

export interface DownloadOptions extends ReadOptions {
  /** The range to read, in bytes. The SHA-256 is verified only if the range is the whole file. */
  offset?: number;
  length?: number;
  /** The etag of an earlier version of the document. */
  etag?: string;
}

/** A database. Reads are linearizable unless they set `staleOk`. A write is never applied twice. */
export class Database {
  readonly #caller: Caller;

  /** @internal */
  constructor(
    caller: Caller,
    readonly name: string,
  ) {
    this.#caller = caller;
  }

  /** Returns a copy with other options. It shares the connections. */
  with(options: ClientOptions): Database {
    return new Database(this.#caller.with(options), this.name);
  }

  /** Reads a document. Returns `null` if it does not exist. */
  async get<T = DocumentData>(id: string, options?: ReadOptions): Promise<Document<T> | null> {
    const request = { database: this.name, id, staleOk: options?.staleOk };
    const response = await this.#caller.unary(documents.getDocument, request, options).catch(unlessNoDocument);
    return response?.document ? toDocument<T>(response.document) : null;
  }

  /** Reads up to 1,000 documents from one snapshot. Returns one item for each ID, in the same order. */
  async getMany<T = DocumentData>(ids: readonly string[], options?: ReadOptions): Promise<(Document<T> | null)[]> {
    if (ids.length === 0) return [];
    const request = { database: this.name, ids: [...new Set(ids)], staleOk: options?.staleOk };
    const response = await this.#caller.unary(documents.getDocuments, request, options);
    const found = new Map(response.documents.map((document) => [document.id, toDocument<T>(document)]));
    return ids.map((id) => found.get(id) ?? null);
  }

  /** Lists documents, sorted by ID. */
  list<T = DocumentData>(options: ListOptions & { collection?: string } = {}): Cursor<Document<T>> {
    const { prefix, collection, pageSize, staleOk } = options;
    const request = { database: this.name, prefix, collection, pageSize, staleOk };
    return paged(
      (pageToken) => this.#caller.unary(documents.listDocuments, { ...request, pageToken }, options),
      (page) => page.documents.map((document) => toDocument<T>(document)),
    );
  }

  /** Creates or replaces a document. If `id` ends in `/`, the server appends a number. */
  async put(
    id: string,
    data: object,
    options?: DocumentMetadata & Condition & WriteOptions,
  ): Promise<{ id: string; etag: string }> {
    const request = { database: this.name, id, precondition: precondition(options), ...putMessage(data, options) };
    const response = await this.#caller.unary(documents.putDocument, request, options);
    return { id: response.id, etag: response.etag };
  }

  /** Changes a part of a document atomically. `changed` is false if the patch had no effect. */
  async patch(
    id: string,
    patch: Patch,
    options?: PatchSettings & Condition & WriteOptions,
  ): Promise<{ etag: string; changed: boolean }> {
    const request = {
      database: this.name,
      id,
      precondition: precondition(options),
      patch: patchMessage(patch, options),
    };
    const { etag, changed } = await this.#caller.unary(documents.patchDocument, request, options);
    return { etag, changed };
  }

  /** Deletes a document. Returns whether it existed. */
  async delete(id: string, options?: Condition & WriteOptions): Promise<boolean> {
    const request = { database: this.name, id, precondition: precondition(options) };
    return (await this.#caller.unary(documents.deleteDocument, request, options)).deleted;
  }

  /** Applies up to 10,000 writes atomically. Returns one result for each. */
  async batch(writes: readonly Write[], options?: WriteOptions): Promise<proto.WriteResult[]> {
    return (await this.#batch(writes, options)).results;
  }

  /**
   * Runs `body` as a serializable transaction, and commits its writes unless it throws. If a document that it read has
   * changed, nothing is written and `body` runs again, by default up to five times. It should have no other side effects.
   */
  transaction<T>(
    body: (transaction: Transaction) => T | Promise<T>,
    options?: CallOptions & { retriesMax?: number },
  ): Promise<T> {
    const retriesMax = options?.retriesMax ?? TRANSACTION_RETRIES_DEFAULT;
    return runTransaction(this.#caller.with(options), this.name, body, retriesMax);
  }

  /** Prepares a query, in which `$name` refers to a parameter. Nothing is sent until its results are requested. */
  query<T = DocumentData>(text: string, parameters: object = {}, options?: QueryOptions): Query<T> {
    return new Query(this.#caller, { database: this.name, query: text, parameters: encodeJson(parameters) }, options);
  }

  /** Stores many documents in atomic batches, each exactly once. Throws a `BulkInsertError` if batches were refused. */
  bulkInsert(source: Iterable<BulkDocument> | AsyncIterable<BulkDocument>, options?: BulkOptions): Promise<BulkResult> {
    return bulkInsert(this.#caller, this.name, source, options);
  }

  /** Reserves up to 10,000 IDs with a prefix such as `orders/`. */
  async reserveIds(prefix: string, count: number, options?: WriteOptions): Promise<string[]> {
    const request = { database: this.name, prefix, count };
    const { first } = await this.#caller.unary(documents.reserveIdentifiers, request, options);
    return Array.from({ length: count }, (_, index) => `${prefix}${first + BigInt(index)}`);
  }

  /** Lists the history of a document, newest first and without the content. */
  revisions(id: string, options?: CallOptions): Cursor<Revision> {
    return paged(
      (pageToken) => this.#caller.unary(revisions.listRevisions, { database: this.name, id, pageToken }, options),
      (page) => page.revisions,
    );
  }

  /** Restores the version of a document that had this etag. */
  revert(id: string, etag: string, options?: WriteOptions) {
    return this.#caller.unary(revisions.revertDocument, { database: this.name, id, etag }, options);
  }

  /** Returns all counters of a document, by name. */
  async counters(id: string, options?: ReadOptions): Promise<Record<string, bigint>> {
    const request = { database: this.name, id, staleOk: options?.staleOk };
    return Object.fromEntries((await this.#caller.unary(documents.getCounters, request, options)).counters);
  }

  /** Adds to a counter of an existing document. Returns the new value. */
  async addToCounter(id: string, name: string, amount: number | bigint, options?: WriteOptions): Promise<bigint> {
    return (await this.#write({ op: "addToCounter", id, name, amount }, options)).counter;
  }

  /** Deletes a counter. Returns whether it existed. */
  async deleteCounter(id: string, name: string, options?: WriteOptions): Promise<boolean> {
    return (await this.#write({ op: "deleteCounter", id, name }, options)).changed;
  }

  /** Reads a compare-exchange value. Returns `null` if it does not exist. */
  async getValue<T = unknown>(key: string, options?: ReadOptions): Promise<Value<T> | null> {
    const request = { database: this.name, key, staleOk: options?.staleOk };
    const response = await this.#caller.unary(documents.getValue, request, options).catch(unlessNoValue);
    return response?.value ? toValue<T>(response.value) : null;
  }

  /** Lists compare-exchange values, sorted by key. */
  listValues<T = unknown>(options: ListOptions = {}): Cursor<Value<T>> {
    const request = {
      database: this.name,
      prefix: options.prefix,
      pageSize: options.pageSize,
      staleOk: options.staleOk,
    };
    return paged(
      (pageToken) => this.#caller.unary(documents.listValues, { ...request, pageToken }, options),
      (page) => page.values.map((value) => toValue<T>(value)),
    );
  }

  /** Stores a compare-exchange value. Its `revision` can serve as a fencing token. */
  async putValue(
    key: string,
    data: unknown,
    options?: { expiresAt?: Date } & Condition & WriteOptions,
  ): Promise<{ etag: string; revision: bigint }> {
    const { results, position } = await this.#batch([{ ...options, op: "putValue", id: key, data }], options);
    return { etag: results[0]!.etag, revision: position!.index };
  }

  /** Deletes a compare-exchange value. Returns whether it existed. */
  async deleteValue(key: string, options?: Condition & WriteOptions): Promise<boolean> {
    return (await this.#write({ ...options, op: "deleteValue", id: key }, options)).deleted;
  }

  /** Attaches a file of up to 256 MiB to an existing document. `etag` in the result is that of the document. */
  async putAttachment(
    id: string,
    name: string,
    content: AttachmentContent,
    options: { contentType?: string; sha256?: string } & Condition & WriteOptions = {},
  ): Promise<proto.Attachment & { etag: string }> {
    const { contentType, sha256 } = options;
    const file = { database: this.name, id, name, contentType, sha256 };
    const header = { ...file, precondition: precondition(options), requestId: requestIdOf(options) };
    const { attachment, etag } = await upload(this.#caller.with(options), header, content);
    return { ...attachment!, etag };
  }

  /** Downloads an attachment into memory. */
  async getAttachment(id: string, name: string, options?: DownloadOptions): Promise<Buffer> {
    const chunks = [];
    for await (const chunk of this.streamAttachment(id, name, options)) chunks.push(chunk);
    return Buffer.concat(chunks);
  }

  /** Downloads an attachment in parts. After an error, discard them: the SHA-256 is verified at the end. */
  streamAttachment(id: string, name: string, options: DownloadOptions = {}): AsyncGenerator<Uint8Array, void> {
    const request = { database: this.name, id, name, etag: options.etag, staleOk: options.staleOk };
    return download(this.#caller.with(options), request, options.offset, options.length);
  }

  /** Deletes an attachment. Returns whether it existed. */
  async deleteAttachment(id: string, name: string, options?: Condition & WriteOptions): Promise<boolean> {
    const request = { database: this.name, id, name, precondition: precondition(options) };
    return (await this.#caller.unary(deleteAttachment, request, options)).deleted;
  }

  /** Returns the change feed. It connects at its first read, or with `open`. */
  watch<T = DocumentData>(options?: WatchOptions): ChangeFeed<T> {
    return new ChangeFeed(this.#caller, this.name, options);
  }

  /** Creates a subscription to a query. Without `after` and `fromStart`, it delivers only new changes. */
  async createSubscription(
    name: string,
    query: string,
    options: { after?: string; fromStart?: boolean } & WriteOptions = {},
  ): Promise<void> {
    const request = { database: this.name, name, query, after: options.after, fromStart: options.fromStart };
    await this.#caller.unary(subscriptions.createSubscription, request, options);
  }

  /** Changes the query of a subscription, or disables or enables it. */
  async updateSubscription(
    name: string,
    options: { query?: string; disabled?: boolean } & WriteOptions,
  ): Promise<void> {
    const request = { database: this.name, name, query: options.query, disabled: options.disabled };
    await this.#caller.unary(subscriptions.updateSubscription, request, options);
  }

  async deleteSubscription(name: string, options?: WriteOptions): Promise<void> {
    await this.#caller.unary(subscriptions.deleteSubscription, { database: this.name, name }, options);
  }

  listSubscriptions(options?: CallOptions): Cursor<Subscription> {
    return paged(
      (pageToken) => this.#caller.unary(subscriptions.listSubscriptions, { database: this.name, pageToken }, options),
      (page) => page.subscriptions,
    );
  }

  /** Returns a worker for a subscription. It connects at its first read. */
  worker<T = DocumentData>(subscription: string, options?: WorkerOptions): Worker<T> {
    return new Worker(this.#caller, this.name, subscription, options);
  }

  /** Returns the number and size of the documents, and the first 100 collections. */
  statistics(options?: ReadOptions) {
    return this.#caller.unary(getDatabaseStatistics, { name: this.name, staleOk: options?.staleOk }, options);
  }

  /** Waits until an operation has ended, however long that takes. Check `state` and `failed` in the result. */
  waitForOperation(
    id: string,
    options?: CallOptions & { onProgress?: (operation: Operation) => void },
  ): Promise<Operation> {
    return waitForOperation(this.#caller.with(options), { database: this.name, id }, options?.onProgress);
  }

  #batch(writes: readonly Write[], options?: WriteOptions): Promise<proto.BatchWriteResponse> {
    return this.#caller.unary(documents.batchWrite, { database: this.name, writes: writes.map(writeMessage) }, options);
  }

  async #write(write: Write, options?: WriteOptions): Promise<proto.WriteResult> {
    return (await this.#batch([write], options)).results[0]!;
  }
}

/** Rethrows an error unless the document is missing. The database may be missing too. */
function unlessNoDocument(error: unknown): undefined {
  if (error instanceof NotFoundError && (error.metadata.kind ?? "document") === "document") return undefined;
  throw error;
}

function unlessNoValue(error: unknown): undefined {
  if (error instanceof NotFoundError && error.metadata.kind !== "database") return undefined;
  throw error;
}
