// Decodes the status of a failed attempt, and classifies it for retries.

import { BinaryReader, WireType } from "@bufbuild/protobuf/wire";
import { status, type StatusObject } from "@grpc/grpc-js";
import * as errors from "./errors.js";
import type { Reason } from "./generated/contract.js";
import { decodeText } from "./json.js";

const CLASSES: Partial<Record<status, typeof errors.RookeryError>> = {
  [status.ABORTED]: errors.ConflictError,
  [status.ALREADY_EXISTS]: errors.AlreadyExistsError,
  [status.CANCELLED]: errors.TimeoutError,
  [status.DEADLINE_EXCEEDED]: errors.TimeoutError,
  [status.FAILED_PRECONDITION]: errors.PreconditionError,
  [status.INVALID_ARGUMENT]: errors.InvalidError,
  [status.NOT_FOUND]: errors.NotFoundError,
  [status.OUT_OF_RANGE]: errors.InvalidError,
  [status.PERMISSION_DENIED]: errors.DeniedError,
  [status.RESOURCE_EXHAUSTED]: errors.ExhaustedError,
  [status.UNAUTHENTICATED]: errors.UnauthenticatedError,
  [status.UNAVAILABLE]: errors.UnavailableError,
};

/** The reasons with which a busy node refuses a request before it reaches the log. */
const NOT_APPLIED: ReadonlySet<Reason | ""> = new Set([
  "AUTHORIZATION_STALE",
  "CLUSTER_SECRET_MISSING",
  "CODE_CHECK_UNDER_WAY",
  "LIMIT_EXCEEDED",
  "NO_LEADER",
  "NOT_LEADER",
] as const);

/** The codes of errors that come from applying a request. */
const APPLIED = new Set([
  status.ABORTED,
  status.ALREADY_EXISTS,
  status.FAILED_PRECONDITION,
  status.INVALID_ARGUMENT,
  status.NOT_FOUND,
]);

export type Outcome =
  /** There was no connection, so nothing was sent. */
  | "not-sent"
  /** The node failed the TLS handshake or belongs to no cluster. Only another node can serve the call. */
  | "unfit"
  /** The connection was lost or the attempt timed out. The request may have arrived. */
  | "lost"
  /** The node cannot serve the call now. */
  | "busy"
  /** The node's response is final. */
  | "answered";

/** A failed attempt. It is thrown only within this library; callers receive its `error`. */
export class Failure {
  constructor(
    readonly outcome: Outcome,
    readonly error: errors.RookeryError,
  ) {}

  static of({ code, details: message, metadata }: StatusObject): Failure {
    const details = { code, ...decodeDetails(metadata.get("grpc-status-details-bin")[0]) };
    const error = new (CLASSES[code] ?? errors.ServerError)(message, details);
    return new Failure(classify(error), error);
  }

  static timedOut(timeoutMs: number): Failure {
    return new Failure("lost", new errors.TimeoutError(`no response within ${(timeoutMs / 1000).toFixed(1)} s`));
  }

  /** Rethrows anything that is not a failure of the call, such as the reason of an abort. */
  static from(thrown: unknown): Failure {
    if (thrown instanceof Failure) return thrown;
    throw thrown;
  }

  /** Whether the request may have been applied. */
  get isAmbiguous(): boolean {
    if (this.outcome !== "busy") return this.outcome === "lost";
    return this.error.metadata.outcome === "unknown" || !NOT_APPLIED.has(this.error.reason);
  }

  /** Whether the error also resolves earlier attempts. Permission and limit checks reveal nothing about those. */
  get isConclusive(): boolean {
    return this.outcome === "answered" && APPLIED.has(this.error.code);
  }

  /** Whether the attempt ended without a response from a node. */
  get isSilence(): boolean {
    return (this.outcome === "not-sent" || this.outcome === "lost") && this.error.reason === "";
  }

  /** Whether later calls should try other nodes first. A node that is cut off from its cluster would delay them all. */
  get isNodeAtFault(): boolean {
    if (this.outcome !== "busy") return this.outcome !== "answered";
    return this.error.reason === "NODE_REMOVED" || this.error.reason === "AUTHORIZATION_STALE";
  }

  /** Whether a new stream may succeed. If a certificate loses any permission, even its allowed streams are closed. */
  get isResumable(): boolean {
    return this.outcome !== "answered" || this.error.reason === "RIGHTS_CHANGED";
  }
}

function classify({ code, reason, retryAfterMs }: errors.RookeryError): Outcome {
  switch (code) {
    case status.FAILED_PRECONDITION:
      return reason === "NOT_FORMED" ? "unfit" : "answered";
    // Nodes always set a reason. A status without one comes from a broken connection.
    case status.UNAVAILABLE:
      if (reason === "") return "lost";
      // The node is fine. Retries would only repeat a failed login at the destination.
      return reason.startsWith("DESTINATION_") ? "answered" : "busy";
    case status.UNKNOWN:
    case status.INTERNAL:
      return reason === "" ? "lost" : "answered";
    case status.RESOURCE_EXHAUSTED:
      return retryAfterMs === undefined ? "answered" : "busy";
    case status.DEADLINE_EXCEEDED:
    case status.CANCELLED:
      return "lost";
    default:
      return "answered";
  }
}

/** Decodes a `google.rpc.Status`. The field numbers are those of status.proto and error_details.proto. */
function decodeDetails(encoded: string | Buffer | undefined): errors.ErrorDetails {
  const details: errors.ErrorDetails = {};
  if (!Buffer.isBuffer(encoded)) return details;
  try {
    for (const any of new Fields(encoded).messages(3)) {
      const type = any.text(1).split("/").pop();
      if (type === "google.rpc.ErrorInfo") {
        const info = any.message(2);
        details.reason = info.text(1);
        details.metadata = Object.fromEntries(info.messages(3).map((entry) => [entry.text(1), entry.text(2)]));
      } else if (type === "google.rpc.BadRequest") {
        const violations = any.message(2).messages(1);
        details.violations = violations.map((it) => ({ field: it.text(1), description: it.text(2) }));
      } else if (type === "google.rpc.RetryInfo") {
        const delay = any.message(2).message(1);
        details.retryAfterMs = delay.number(1) * 1000 + delay.number(2) / 1e6;
      }
    }
  } catch {
    // With malformed details, the code and the message still describe the error.
  }
  return details;
}

/** The fields of a protobuf message, by number. */
class Fields {
  readonly #bytes: [number, Uint8Array][] = [];
  readonly #numbers = new Map<number, number>();

  constructor(encoded: Uint8Array = new Uint8Array()) {
    const reader = new BinaryReader(encoded);
    while (reader.pos < reader.len) {
      const [field, type] = reader.tag();
      if (type === WireType.LengthDelimited) this.#bytes.push([field, reader.bytes()]);
      else if (type === WireType.Varint) this.#numbers.set(field, Number(reader.int64()));
      else reader.skip(type, field);
    }
  }

  number(field: number): number {
    return this.#numbers.get(field) ?? 0;
  }

  text(field: number): string {
    return decodeText(this.#all(field)[0] ?? new Uint8Array());
  }

  message(field: number): Fields {
    return new Fields(this.#all(field)[0]);
  }

  messages(field: number): Fields[] {
    return this.#all(field).map((bytes) => new Fields(bytes));
  }

  #all(field: number): Uint8Array[] {
    return this.#bytes.filter(([number]) => number === field).map(([, bytes]) => bytes);
  }
}
