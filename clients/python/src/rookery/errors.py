"""The exceptions of the library: a class for each gRPC code, and subclasses for reasons that programs often handle."""

from collections.abc import Mapping

from grpc import StatusCode


class Error(Exception):
    """The base class of all errors."""

    code: StatusCode = StatusCode.UNKNOWN
    """The gRPC code."""
    reason: str = ""
    """The stable reason, such as `CONCURRENCY`. Empty if the error does not come from a node."""
    metadata: Mapping[str, str] = {}
    """Details, such as `current_etag`, `write_index` or `required`."""
    violations: Mapping[str, str] = {}
    """What is wrong with each invalid field, by its path."""
    retry_after: float | None = None
    """The seconds to wait before a retry, if the node has stated them."""

    @property
    def message(self) -> str:
        """The text for people, without the reason."""
        return super().__str__()

    def __str__(self) -> str:
        fields = (f"\n  {name}: {text}" for name, text in self.violations.items() if text not in self.message)
        return self.message + (f" ({self.reason})" if self.reason else "") + "".join(fields)


class ContextError(Error):
    """The package or context cannot be used. Nothing was sent."""


class TlsError(Error):
    """The TLS handshake failed, for example because the node's certificate has another issuer."""

    code = StatusCode.UNAVAILABLE


class UnknownOutcomeError(Error):
    """The write may or may not have been applied. To find out, repeat it with `request_id` within an hour."""

    request_id: str = ""


class ServerError(Error):
    """An error of a node that has no other class, such as `INTERNAL` or `UNIMPLEMENTED`."""


class UnauthenticatedError(Error):
    """The certificate is unregistered, expired or disabled."""

    code = StatusCode.UNAUTHENTICATED


class PermissionDeniedError(Error):
    """The caller lacks a permission."""

    code = StatusCode.PERMISSION_DENIED


class NotFoundError(Error):
    """The object does not exist."""

    code = StatusCode.NOT_FOUND


class AlreadyExistsError(Error):
    """The object to create already exists."""

    code = StatusCode.ALREADY_EXISTS


class ConflictError(Error):
    """The write conflicts with another one."""

    code = StatusCode.ABORTED


class InvalidArgumentError(Error):
    """The request is malformed."""

    code = StatusCode.INVALID_ARGUMENT


class FailedPreconditionError(Error):
    """The current state does not allow the call."""

    code = StatusCode.FAILED_PRECONDITION


class ResourceExhaustedError(Error):
    """A limit was reached."""

    code = StatusCode.RESOURCE_EXHAUSTED


class UnavailableError(Error):
    """No node could serve the call."""

    code = StatusCode.UNAVAILABLE


class DeadlineExceededError(Error):
    """The call timed out."""

    code = StatusCode.DEADLINE_EXCEEDED


class DataLossError(ServerError):
    """Data is damaged. For example, a download does not match its SHA-256."""

    code = StatusCode.DATA_LOSS


class BatchRefusedError(Error):
    """A node has refused a batch of a bulk insert, for the cause in `reason`. The insert can continue."""

    ids: tuple[str, ...] = ()
    """The IDs of the documents that were not stored."""


class ConcurrencyError(ConflictError):
    """The etag or the existence of a document or value is not as expected. Read it again."""

    reason = "CONCURRENCY"


class UniqueViolationError(ConflictError):
    """Another document has the same key in a unique index."""

    reason = "UNIQUE_VIOLATION"


class DatabaseAccessDeniedError(PermissionDeniedError):
    """The caller has too little access to the database, or it does not exist."""

    reason = "DATABASE_ACCESS_DENIED"


class SecondFactorRequiredError(FailedPreconditionError):
    """The certificate needs a session. Call `Client.log_in`."""

    reason = "SECOND_FACTOR_REQUIRED"


class PatchFailedError(FailedPreconditionError):
    """The patch cannot be applied to the document."""

    reason = "PATCH_FAILED"


class PatchTestFailedError(FailedPreconditionError):
    """A `test` operation of a JSON Patch has failed."""

    reason = "PATCH_TEST_FAILED"


class ChangesPrunedError(FailedPreconditionError):
    """The cursor is too old. Read the feed from the start."""

    reason = "CHANGES_PRUNED"


class DatabaseDisabledError(FailedPreconditionError):
    """An Operator has disabled the database."""

    reason = "DATABASE_DISABLED"


class SubscriptionInUseError(FailedPreconditionError):
    """Another worker holds the subscription."""

    reason = "SUBSCRIPTION_IN_USE"


class SubscriptionTakenError(FailedPreconditionError):
    """Another worker has taken over the subscription."""

    reason = "SUBSCRIPTION_TAKEN"


class LimitExceededError(ResourceExhaustedError):
    """The request is too large or too expensive. Split it."""

    reason = "LIMIT_EXCEEDED"


class DatabaseFullError(ResourceExhaustedError):
    """The database has reached its size limit."""

    reason = "DATABASE_FULL"
