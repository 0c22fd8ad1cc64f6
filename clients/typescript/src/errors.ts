// Errors, with one class for each case that callers handle differently.

import { status } from "@grpc/grpc-js";
import type { Reason } from "./generated/contract.js";

/** An invalid field of a request. */
export interface FieldViolation {
  /** The path of the field, such as `writes[3].id`. */
  field: string;
  description: string;
}

export interface ErrorDetails {
  code?: status;
  reason?: string;
  metadata?: Record<string, string>;
  violations?: FieldViolation[];
  retryAfterMs?: number;
  cause?: unknown;
}

/** The base class of all errors of this library. */
export class RookeryError extends Error {
  protected static readonly code: status = status.UNKNOWN;

  /** The gRPC status code. */
  readonly code: status;
  /** The stable cause, such as `CONCURRENCY`. Empty if the error does not come from a node. */
  readonly reason: Reason | "";
  /** Details that depend on the reason, such as `required`, `have` and `rule` for a missing permission. */
  readonly metadata: Readonly<Record<string, string>>;
  readonly violations: readonly FieldViolation[];
  /** The time that the node asks to wait before a retry. */
  readonly retryAfterMs: number | undefined;

  constructor(message: string, details: ErrorDetails = {}) {
    super(message, details.cause === undefined ? {} : { cause: details.cause });
    this.code = details.code ?? new.target.code;
    this.reason = (details.reason ?? "") as Reason | "";
    this.metadata = details.metadata ?? {};
    this.violations = details.violations ?? [];
    this.retryAfterMs = details.retryAfterMs;
  }

  override get name(): string {
    return this.constructor.name;
  }
}

/** The package or context cannot be used. Nothing was sent. */
export class ContextError extends RookeryError {}

/** The TLS handshake failed, because one side does not accept the other's certificate. */
export class TlsError extends RookeryError {}

/** The client was closed. */
export class ClosedError extends RookeryError {}

/** The caller's certificate is unregistered, expired or disabled. */
export class UnauthenticatedError extends RookeryError {}

/** The caller lacks a permission. */
export class DeniedError extends RookeryError {}

/** The requested object does not exist. */
export class NotFoundError extends RookeryError {
  protected static override readonly code = status.NOT_FOUND;
}

/** The object to create already exists. */
export class AlreadyExistsError extends RookeryError {}

/** The object has changed in the meantime, or a unique index already has the value. */
export class ConflictError extends RookeryError {}

/** The request is malformed. */
export class InvalidError extends RookeryError {
  protected static override readonly code = status.INVALID_ARGUMENT;
}

/** The current state does not allow the call. For example, the database is disabled. */
export class PreconditionError extends RookeryError {}

/** A limit was reached. */
export class ExhaustedError extends RookeryError {
  protected static override readonly code = status.RESOURCE_EXHAUSTED;
}

/** No node could serve the call. It was not applied. */
export class UnavailableError extends RookeryError {
  protected static override readonly code = status.UNAVAILABLE;
}

/** The call timed out without changing anything. */
export class TimeoutError extends RookeryError {
  protected static override readonly code = status.DEADLINE_EXCEEDED;
}

/** Any other failure of a node. */
export class ServerError extends RookeryError {}

/** The write may or may not have been applied. To find out, repeat it with `requestId` within an hour. */
export class UnknownOutcomeError extends RookeryError {
  constructor(
    readonly requestId: string,
    last: RookeryError,
  ) {
    super(`the outcome of request ${requestId} is unknown: ${last.message}`, {
      ...last,
      violations: [...last.violations],
      cause: last,
    });
  }
}

/** Returns whether `error` comes from a node and has this reason. */
export function hasReason<R extends Reason>(error: unknown, reason: R): error is RookeryError & { reason: R } {
  return error instanceof RookeryError && error.reason === reason;
}
