// Uploads and downloads of attachments.

import { createHash } from "node:crypto";
import { status } from "@grpc/grpc-js";
import { type Caller, ignore, Recovery } from "./caller.js";
import { RookeryError, ServerError, UnknownOutcomeError } from "./errors.js";
import { Failure } from "./failure.js";
import * as proto from "./generated/rookery/document/v1/attachment.js";
import { type Init, rpcs } from "./rpc.js";
import type { Stream } from "./stream.js";

const { putAttachment, readAttachment } = rpcs(proto.AttachmentServiceDefinition);

const CHUNK_BYTES = 512 * 1024;
const READS_IN_FLIGHT = 4;

type Chunks = Iterable<Uint8Array> | AsyncIterable<Uint8Array>;

/**
 * The content of an attachment. A stream can be read only once, so its upload fails with its node. Pass a function that
 * opens the stream, such as `() => createReadStream(path)`, to let the upload start again on another node.
 */
export type AttachmentContent = Uint8Array | AsyncIterable<Uint8Array> | (() => Chunks);

export async function upload(
  caller: Caller,
  header: Init<proto.PutAttachmentRequest> & { requestId: string },
  content: AttachmentContent,
): Promise<proto.PutAttachmentResponse> {
  const { timeoutMs } = caller.settings;
  const isRepeatable = content instanceof Uint8Array || typeof content === "function";
  const recovery = new Recovery(caller);
  // Whether an attempt that ended without a response has sent the whole file.
  let isAmbiguous = false;
  try {
    for (;;) {
      const stream = await caller.open(putAttachment, header, "duplex");
      let [hasStarted, wasSent] = [false, false];
      try {
        await stream.expect(timeoutMs);
        hasStarted = true;
        const chunks = content instanceof Uint8Array ? [content] : typeof content === "function" ? content() : content;
        wasSent = await sendAll(stream, chunks, timeoutMs);
        const response = await stream.expect(timeoutMs);
        await stream.next(timeoutMs).catch(ignore);
        return response;
      } catch (thrown) {
        const failure = Failure.from(thrown);
        isAmbiguous = failure.isResumable ? isAmbiguous || wasSent : isAmbiguous && !(wasSent && failure.isConclusive);
        if (hasStarted && !isRepeatable) throw failure.error;
        await recovery.after(failure, stream);
      } finally {
        stream.cancel();
      }
    }
  } catch (error) {
    throw isAmbiguous && error instanceof RookeryError ? new UnknownOutcomeError(header.requestId, error) : error;
  }
}

/** Returns false if the stream ended before the last chunk. */
async function sendAll(stream: Stream<proto.PutAttachmentRequest, unknown>, chunks: Chunks, timeoutMs: number) {
  for await (const bytes of chunks) {
    for (let offset = 0; offset < bytes.length; offset += CHUNK_BYTES) {
      stream.send({ chunk: bytes.subarray(offset, offset + CHUNK_BYTES) });
      await stream.drained(timeoutMs);
      if (stream.hasEnded) return false;
    }
  }
  if (stream.hasEnded) return false;
  stream.send({ last: true });
  stream.end();
  return true;
}

/** Returns the bytes in parts. Each part is a call of its own, so a download continues on another node. */
export async function* download(
  caller: Caller,
  request: Init<proto.ReadAttachmentRequest>,
  offset = 0,
  length = Infinity,
): AsyncGenerator<Uint8Array, void> {
  const read = (start: number, sha256?: string) => {
    const remaining = Math.min(offset + length - start, CHUNK_BYTES);
    return caller.unary(readAttachment, { ...request, offset: start, length: remaining, sha256 });
  };
  const first = await read(offset);
  // For the node, a length of 0 means no limit.
  if (length === 0) return;
  const { bytes, sha256 } = first.attachment!;
  const end = Math.min(Number(bytes), offset + length);
  const hash = offset === 0 && end === Number(bytes) ? createHash("sha256") : undefined;
  const reads = [Promise.resolve(first)];
  // All parts but the last are as long as the first one.
  const step = Math.max(first.chunk.length, 1);
  for (let start = offset + step; reads.length > 0;) {
    for (; start < end && reads.length < READS_IN_FLIGHT; start += step) {
      const response = read(start, sha256);
      // The error is thrown when this part is due. Until then it must not count as unhandled.
      response.catch(ignore);
      reads.push(response);
    }
    const { chunk } = await reads.shift()!;
    hash?.update(chunk);
    yield chunk;
  }
  if (hash && hash.digest("hex") !== sha256) {
    const message = "the download does not match the SHA-256 of the attachment; try another node";
    throw new ServerError(message, { code: status.DATA_LOSS });
  }
}
