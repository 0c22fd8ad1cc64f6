// The Node.js client for Rookery. The generated messages and stubs are in `rookery/proto/<area>/v1/<file>`.

export type { AttachmentContent } from "./attachments.js";
export { BulkInsertError, type BulkDocument, type BulkOptions, type BulkResult } from "./bulk.js";
export type { CallOptions, ClientOptions, WriteOptions } from "./caller.js";
export type { Change, ChangeFeed, WatchOptions } from "./changes.js";
export { connect, type Client, type ConnectOptions } from "./client.js";
export type { ContextSource, Credentials } from "./context.js";
export type { Database, DownloadOptions, ListOptions } from "./database.js";
export type { Condition, Document, DocumentData, DocumentMetadata, Value, Write } from "./documents.js";
export type { Patch, PatchOperation, PatchSettings } from "./documents.js";
export * from "./errors.js";
export type { Reason } from "./generated/contract.js";
export { ReadBalance } from "./generated/rookery/config/v1/client_configuration.js";
export { Access, Clearance } from "./generated/rookery/security/v1/security.js";
export { Decimal, parseJson, stringifyJson } from "./json.js";
export type { Cursor, Query, QueryOptions, QueryPage, ReadOptions } from "./query.js";
export type { RetryPolicy } from "./retry.js";
export type { Service } from "./service.js";
export type { Batch, Worker, WorkerOptions } from "./subscriptions.js";
export type { Transaction } from "./transaction.js";
