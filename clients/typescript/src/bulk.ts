// A bulk insert that survives the failure of nodes and connections.

import { randomUUID } from "node:crypto";
import { type Caller, type CallOptions, ignore, Recovery } from "./caller.js";
import { type DocumentMetadata, putMessage } from "./documents.js";
import { RookeryError } from "./errors.js";
import * as proto from "./generated/rookery/document/v1/document.js";
import { type Init, rpcs } from "./rpc.js";
import type { Stream } from "./stream.js";

const { bulkWrite } = rpcs(proto.DocumentServiceDefinition);

/** A node does not process more batches at a time. */
const BATCHES_IN_FLIGHT_MAX = 8;
/** No further batch is taken while this many bytes are unacknowledged. */
const BYTES_IN_FLIGHT_MAX = 8 * 1024 * 1024;
const BATCH_SIZE_DEFAULT = 1000;
/** A batch ends early once its JSON has this size. */
const BATCH_BYTES = 1024 * 1024;
const REFUSALS_KEPT_MAX = 100;

const ON_EXISTING = { overwrite: proto.OnExisting.OVERWRITE, skip: proto.OnExisting.SKIP, fail: proto.OnExisting.FAIL };

export interface BulkDocument extends DocumentMetadata {
  /** If it ends in `/`, the server appends a number. */
  id: string;
  data: object;
}

export interface BulkOptions extends CallOptions {
  /** The collection for documents that name no other. */
  collection?: string;
  /** What happens to a document that already exists. The default is to overwrite it. */
  onExisting?: "overwrite" | "skip" | "fail";
  /** Maximum number of documents per batch: 1,000 by default, and at most 10,000. */
  batchSize?: number;
  /** The number of batches in flight: 8 by default and at most. With 1, they are applied in order. */
  parallelism?: number;
  /** Lets the node split batches that exceed a work limit instead of refusing them. Such a batch is not atomic. */
  splitBatches?: boolean;
  /** A UUID. To resume after a restart, send the same documents with the same options within 24 hours. */
  session?: string;
  /** Receives the response to each batch, in order. */
  onBatch?: (response: proto.BulkWriteResponse) => void;
}

export interface BulkResult {
  written: number;
  skipped: number;
}

/** Some batches of a bulk insert were refused. All other batches were applied. */
export class BulkInsertError extends RookeryError {
  constructor(
    readonly result: BulkResult,
    readonly refusedCount: number,
    /** The responses to the first 100 refused batches. */
    readonly refusals: proto.BulkWriteResponse[],
  ) {
    const { sequence, message, reason } = refusals[0]!;
    super(`${refusedCount} of the batches were refused, first batch ${sequence}: ${message}`, { reason });
  }
}

export async function bulkInsert(
  caller: Caller,
  database: string,
  documents: Iterable<BulkDocument> | AsyncIterable<BulkDocument>,
  options: BulkOptions = {},
): Promise<BulkResult> {
  const { session = randomUUID(), onExisting = "overwrite", splitBatches, parallelism = Infinity } = options;
  const header = { database, session, onExisting: ON_EXISTING[onExisting], splitBatches };
  const inFlightMax = Math.max(1, Math.min(parallelism, BATCHES_IN_FLIGHT_MAX));
  const result = { written: 0, skipped: 0 };
  const refusals: proto.BulkWriteResponse[] = [];
  let refusedCount = 0;
  for await (const response of exchange(caller.with(options), header, batches(documents, options), inFlightMax)) {
    result.written += response.written;
    result.skipped += response.skipped;
    if (response.reason && refusedCount++ < REFUSALS_KEPT_MAX) refusals.push(response);
    options.onBatch?.(response);
  }
  if (refusedCount > 0) throw new BulkInsertError(result, refusedCount, refusals);
  return result;
}

/** Returns the encoded requests. The same documents always result in the same batches and sequence numbers. */
export async function* batches(
  documents: Iterable<BulkDocument> | AsyncIterable<BulkDocument>,
  { batchSize = BATCH_SIZE_DEFAULT, collection }: BulkOptions,
): AsyncGenerator<Buffer, void> {
  let writes: Init<proto.Write>[] = [];
  let bytes = 0;
  let sequence = 1n;
  for await (const document of documents) {
    const put = putMessage(document.data, document);
    put.collection ??= collection;
    writes.push({ id: document.id, put });
    bytes += put.json.length;
    if (writes.length >= batchSize || bytes >= BATCH_BYTES) {
      yield bulkWrite.encode({ sequence: sequence++, writes });
      [writes, bytes] = [[], 0];
    }
  }
  if (writes.length > 0) yield bulkWrite.encode({ sequence, writes });
}

/** Sends the batches and returns their responses. If the stream breaks, sends the unacknowledged batches again. */
async function* exchange(
  caller: Caller,
  header: Init<proto.BulkWriteRequest>,
  source: AsyncGenerator<Buffer, void>,
  inFlightMax: number,
): AsyncGenerator<proto.BulkWriteResponse, void> {
  const pending: Buffer[] = [];
  let stream: Stream<proto.BulkWriteRequest, proto.BulkWriteResponse> | undefined;
  let recovery = new Recovery(caller);
  // Both waits last across iterations, so that a slow source delays no response and restarts no timeout.
  let taking: Promise<IteratorResult<Buffer, void>> | undefined;
  let receiving: Promise<{ response: proto.BulkWriteResponse } | { thrown: unknown }> | undefined;
  let hasMore = true;
  try {
    while (hasMore || pending.length > 0) {
      if (!stream) {
        stream = await caller.open(bulkWrite, header, "duplex");
        for (const batch of pending) stream.sendEncoded(batch);
      }
      const bytes = pending.reduce((sum, batch) => sum + batch.length, 0);
      if (hasMore && pending.length < inFlightMax && bytes < BYTES_IN_FLIGHT_MAX) taking ??= source.next();
      if (pending.length > 0) {
        receiving ??= stream.expect(caller.settings.timeoutMs).then(
          (response) => ({ response }),
          (thrown: unknown) => ({ thrown }),
        );
      }
      const event = await Promise.race([receiving, taking].filter((promise) => promise !== undefined));
      if ("response" in event) {
        [receiving, recovery] = [undefined, new Recovery(caller)];
        pending.shift();
        yield event.response;
      } else if ("thrown" in event) {
        await recovery.after(event.thrown, stream);
        [receiving, stream] = [undefined, undefined];
      } else {
        [taking, hasMore] = [undefined, !event.done];
        if (event.done) continue;
        pending.push(event.value);
        stream.sendEncoded(event.value);
      }
    }
    stream?.end();
    await stream?.next(caller.settings.retry.attemptTimeoutMs).catch(ignore);
  } finally {
    stream?.cancel();
    source.return().catch(ignore);
  }
}
