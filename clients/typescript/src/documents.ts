// Documents, values and writes as applications see them, and their conversion to and from messages.

import { InvalidError } from "./errors.js";
import type * as proto from "./generated/rookery/document/v1/document.js";
import { decodeText, encodeJson, parseJson } from "./json.js";
import type { Init } from "./rpc.js";

/** The content of a document whose type was not stated. */
export type DocumentData = Record<string, any>;

export interface Document<T = DocumentData> {
  /** Empty for a group in the results of a query. */
  id: string;
  collection: string;
  /** Changes with every write. Pass it as a condition to detect concurrent changes. */
  etag: string;
  /** The content. Its type is not checked at run time. */
  data: T;
  /** The content as it was stored, byte for byte. */
  json: string;
  /** The log index of the last write. */
  revision: bigint;
  createdAt?: Date;
  modifiedAt?: Date;
  expiresAt?: Date;
  refreshAt?: Date;
  attachments: proto.Attachment[];
  /** Whether the document has a conflict that waits for a manual resolution. */
  conflicted: boolean;
}

/** A compare-exchange value: a small JSON value for locks, leases and unique names. */
export interface Value<T = unknown> {
  key: string;
  data: T;
  json: string;
  etag: string;
  /** Increases with every write, so it can serve as a fencing token. */
  revision: bigint;
  expiresAt?: Date;
}

/** At most one condition for a write. If it does not hold, the write fails with a `ConflictError`. */
export interface Condition {
  etag?: string;
  mustExist?: boolean;
  mustNotExist?: boolean;
}

export interface DocumentMetadata {
  /** Not set: keeps the current collection. Empty: removes the document from its collection. */
  collection?: string;
  /** The time at which the document is deleted. `null`: never, unless its collection has a lifetime. */
  expiresAt?: Date | null;
  /** The time at which the document appears in the change feed again. `null`: never. */
  refreshAt?: Date | null;
}

export interface PatchSettings extends DocumentMetadata {
  /** The content to store, unpatched, if the document does not exist. */
  ifMissing?: object;
}

/** An operation of a JSON Patch (RFC 6902). */
export type PatchOperation =
  | { op: "add" | "replace" | "test"; path: string; value: unknown }
  | { op: "move" | "copy"; path: string; from: string }
  | { op: "remove"; path: string };

/** An array is a JSON Patch (RFC 6902). Any other object is a merge patch (RFC 7396). */
export type Patch = readonly PatchOperation[] | object;

/** One write of a batch. For values, `id` is the key. */
export type Write = { id: string } & Condition &
  (
    | ({ op: "put"; data: object } & DocumentMetadata)
    | ({ op: "patch"; patch: Patch } & PatchSettings)
    | { op: "delete" | "check" | "deleteValue" }
    | { op: "putValue"; data: unknown; expiresAt?: Date }
    | { op: "addToCounter"; name: string; amount: number | bigint }
    | { op: "deleteCounter"; name: string }
  );

export function toDocument<T>(message: proto.Document): Document<T> {
  const json = decodeText(message.json);
  return {
    id: message.id,
    collection: message.collection,
    etag: message.etag,
    data: parseJson<T>(json),
    json,
    revision: message.revision,
    createdAt: toDate(message.createdUnixMs),
    modifiedAt: toDate(message.modifiedUnixMs),
    expiresAt: toDate(message.expiresUnixMs),
    refreshAt: toDate(message.refreshUnixMs),
    attachments: message.attachments,
    conflicted: message.conflicted,
  };
}

export function toValue<T>({ key, json: bytes, etag, revision, expiresUnixMs }: proto.Value): Value<T> {
  const json = decodeText(bytes);
  return { key, data: parseJson<T>(json), json, etag, revision, expiresAt: toDate(expiresUnixMs) };
}

export function writeMessage(write: Write): Init<proto.Write> {
  return { id: write.id, precondition: precondition(write), ...operation(write) };
}

function operation(write: Write): Init<proto.Write> {
  switch (write.op) {
    case "put":
      return { put: putMessage(write.data, write) };
    case "patch":
      return { patch: patchMessage(write.patch, write) };
    case "delete":
    case "check":
    case "deleteValue":
      return { [write.op]: {} };
    case "putValue":
      return { putValue: { json: encodeJson(write.data), expiresUnixMs: toUnixMs(write.expiresAt) } };
    case "addToCounter":
      return { addToCounter: { name: write.name, add: toInt64(write.amount) } };
    case "deleteCounter":
      return { addToCounter: { name: write.name, delete: true } };
  }
}

export function putMessage(data: object, { collection, expiresAt, refreshAt }: DocumentMetadata = {}) {
  return { json: encodeJson(data), collection, expiresUnixMs: toUnixMs(expiresAt), refreshUnixMs: toUnixMs(refreshAt) };
}

export function patchMessage(patch: Patch, settings: PatchSettings = {}): Init<proto.Patch> {
  const { json, ...metadata } = putMessage(patch, settings);
  const ifMissing = settings.ifMissing && encodeJson(settings.ifMissing);
  return { [Array.isArray(patch) ? "jsonPatch" : "mergePatch"]: json, ifMissing, ...metadata };
}

export function precondition({ etag, mustExist, mustNotExist }: Condition = {}): Init<proto.Precondition> | undefined {
  if ([etag !== undefined, mustExist, mustNotExist].filter(Boolean).length > 1) {
    throw new InvalidError("a write can have only one of `etag`, `mustExist` and `mustNotExist`");
  }
  if (etag !== undefined) return { etag };
  return mustExist ? { mustExist } : mustNotExist ? { mustNotExist } : undefined;
}

export function toInt64(amount: number | bigint): bigint {
  const isValid = typeof amount === "bigint" ? BigInt.asIntN(64, amount) === amount : Number.isSafeInteger(amount);
  if (!isValid) throw new InvalidError(`${amount} is not a safe integer or a 64-bit bigint`);
  return BigInt(amount);
}

function toDate(unixMs: bigint): Date | undefined {
  return unixMs === 0n ? undefined : new Date(Number(unixMs));
}

function toUnixMs(date: Date | null | undefined): bigint | undefined {
  return date === undefined ? undefined : toInt64(date?.getTime() ?? 0);
}
