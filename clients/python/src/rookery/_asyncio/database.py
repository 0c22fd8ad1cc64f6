"""The documents, values, counters, attachments and streams of one database."""

import io
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from datetime import datetime
from typing import IO, Any, Literal, TypeVar

from .. import writes
from .._results import Document, Value, time_of
from .._rpc import Request, new_request_id
from ..errors import NotFoundError
from ..json import dumps
from ..proto.document.v1 import attachment_pb2, change_pb2, revision_pb2, subscription_pb2
from ..proto.document.v1 import document_pb2 as pb
from ..writes import Changes, Object, _precondition, _unix_ms
from . import attachments, transaction
from .bulk import BulkInsert
from .caller import Caller
from .changes import ChangeFeed, Worker
from .query import Query

T = TypeVar("T")

PAGE_SIZE = 1000
_ON_EXISTING = {"overwrite": pb.ON_EXISTING_OVERWRITE, "skip": pb.ON_EXISTING_SKIP, "fail": pb.ON_EXISTING_FAIL}
_MODES = {
    "fail": subscription_pb2.CONSUME_MODE_UNSPECIFIED,
    "wait": subscription_pb2.CONSUME_MODE_WAIT,
    "take-over": subscription_pb2.CONSUME_MODE_TAKE_OVER,
}


class Database:
    """One database, from `Client.database`.

    These arguments mean the same in all methods:

    - `etag` and `exists` are preconditions. If one does not hold, the write raises `ConcurrencyError`.
    - `stale_ok` reads any replica without contacting the leader.
    - `request_id` repeats a write after `UnknownOutcomeError`, without applying it twice.
    """

    def __init__(self, caller: Caller, name: str) -> None:
        self._caller = caller
        self.name = name

    def __repr__(self) -> str:
        return f"Database({self.name!r})"

    # Documents

    async def get(self, id: str, *, stale_ok: bool = False) -> Document | None:
        """Returns a document, or None if it does not exist."""
        try:
            response = await self._caller.call(pb.GetDocumentRequest(database=self.name, id=id, stale_ok=stale_ok))
        except NotFoundError as error:
            if error.metadata.get("kind") == "database":
                raise
            return None
        return Document(response.document, self._caller.loads)

    async def get_many(self, ids: Iterable[str], *, stale_ok: bool = False) -> list[Document | None]:
        """Returns up to 1,000 documents from one snapshot, with None for each that does not exist."""
        found = await transaction.read(self._caller, self.name, list(ids), stale_ok)
        return [None if it is None else Document(it, self._caller.loads) for it in found]

    async def documents(
        self, *, prefix: str = "", collection: str = "", stale_ok: bool = False
    ) -> AsyncIterator[Document]:
        """Yields documents in the order of their IDs."""
        request = pb.ListDocumentsRequest(database=self.name, prefix=prefix, collection=collection, stale_ok=stale_ok)
        async for page in pages(self._caller, request):
            for document in page.documents:
                yield Document(document, self._caller.loads)

    async def put(
        self,
        id: str,
        document: Object,
        *,
        collection: str | None = None,
        etag: str | None = None,
        exists: bool | None = None,
        expires: datetime | None = None,
        refresh: datetime | None = None,
        request_id: str = "",
    ) -> pb.PutDocumentResponse:
        """Stores a document, and returns its `id` and `etag`. If `id` ends in `/`, the node appends a number.

        Without `collection`, an existing document stays in its collection.
        """
        request = pb.PutDocumentRequest(
            database=self.name,
            id=id,
            json=dumps(document),
            collection=collection,
            precondition=_precondition(etag, exists),
            expires_unix_ms=_unix_ms(expires),
            refresh_unix_ms=_unix_ms(refresh),
            request_id=request_id,
        )
        return await self._caller.call(request)

    async def patch(
        self,
        id: str,
        changes: Changes,
        *,
        if_missing: Object | None = None,
        collection: str | None = None,
        etag: str | None = None,
        expires: datetime | None = None,
        request_id: str = "",
    ) -> pb.PatchDocumentResponse:
        """Applies a merge patch (a dict) or a JSON Patch (a list), and returns `etag` and `changed`.

        If the document does not exist, `if_missing` is stored unpatched.
        """
        patch = writes.patch(id, changes, if_missing=if_missing, collection=collection, expires=expires).patch
        request = pb.PatchDocumentRequest(
            database=self.name, id=id, patch=patch, precondition=_precondition(etag, None), request_id=request_id
        )
        return await self._caller.call(request)

    async def delete(
        self, id: str, *, etag: str | None = None, exists: bool | None = None, request_id: str = ""
    ) -> bool:
        """Deletes a document, and returns whether it existed."""
        request = pb.DeleteDocumentRequest(
            database=self.name, id=id, precondition=_precondition(etag, exists), request_id=request_id
        )
        return (await self._caller.call(request)).deleted

    async def batch(self, writes: Iterable[pb.Write], *, request_id: str = "") -> list[pb.WriteResult]:
        """Applies up to 10,000 writes from `rookery.writes` atomically, and returns a result for each."""
        request = pb.BatchWriteRequest(database=self.name, writes=writes, request_id=request_id)
        return list((await self._caller.call(request)).results)

    async def transaction(self, body: Callable[[transaction.Transaction], Awaitable[T]]) -> T:
        """Runs `body` as a serializable transaction, commits its writes, and returns its result.

        If a document that `body` has read changes before the commit, `body` runs again, up to five times. It should
        therefore have no other side effects. If it raises an exception, nothing is written.
        """
        return await transaction.run(self._caller, self.name, body)

    def query(self, text: str, parameters: Mapping[str, Any] | None = None, /, **named: Any) -> Query:
        """Prepares a query with the values of its `$parameters`. It runs when its rows are requested."""
        values = {**(parameters or {}), **named}
        request = pb.QueryDocumentsRequest(
            database=self.name, query=text, parameters=dumps(values) if values else b"", page_size=PAGE_SIZE
        )
        return Query(self._caller, request)

    async def reserve_ids(self, prefix: str, count: int) -> range:
        """Reserves numbers for IDs with a prefix such as `orders/`."""
        request = pb.ReserveIdentifiersRequest(database=self.name, prefix=prefix, count=count)
        response = await self._caller.call(request)
        return range(response.first, response.last + 1)

    async def revisions(self, id: str) -> list[revision_pb2.Revision]:
        """Returns the history of a document, newest first and without the JSON."""
        request = revision_pb2.ListRevisionsRequest(database=self.name, id=id)
        return [it async for page in pages(self._caller, request) for it in page.revisions]

    async def revert(self, id: str, etag: str) -> revision_pb2.RevertDocumentResponse:
        """Restores the version of a document that had this etag."""
        return await self._caller.call(revision_pb2.RevertDocumentRequest(database=self.name, id=id, etag=etag))

    def bulk_insert(
        self,
        *,
        collection: str | None = None,
        on_existing: Literal["overwrite", "skip", "fail"] = "overwrite",
        batch_size: int = 1000,
        parallelism: int = 8,
        split_batches: bool = True,
        session: uuid.UUID | None = None,
    ) -> BulkInsert:
        """Returns a writer for many documents. Use it as a context manager.

        With a `parallelism` of 1, batches are applied in order. With `split_batches`, the node splits a batch that is
        too expensive, instead of refusing it. To resume after a restart of your program, send the same documents with
        the same arguments and `session` within 24 hours.
        """
        header = pb.BulkWriteRequest(
            database=self.name,
            session=str(session or new_request_id()),
            on_existing=_ON_EXISTING[on_existing],
            split_batches=split_batches,
        )
        return BulkInsert(self._caller, header, collection, batch_size, parallelism)

    # Compare-exchange values and counters

    async def get_value(self, key: str, *, stale_ok: bool = False) -> Value | None:
        """Returns a compare-exchange value, or None if it does not exist."""
        response = await self._caller.call(pb.GetValuesRequest(database=self.name, keys=[key], stale_ok=stale_ok))
        for it in response.values:
            return Value(it.key, self._caller.loads(it.json), it.etag, it.revision, time_of(it.expires_unix_ms))
        return None

    async def put_value(
        self,
        key: str,
        value: object,
        *,
        etag: str | None = None,
        exists: bool | None = None,
        expires: datetime | None = None,
        request_id: str = "",
    ) -> Value:
        """Stores a compare-exchange value, and returns it with its new etag and revision."""
        write = writes.put_value(key, value, etag=etag, exists=exists, expires=expires)
        request = pb.BatchWriteRequest(database=self.name, writes=[write], request_id=request_id)
        response = await self._caller.call(request)
        return Value(key, value, response.results[0].etag, response.position.index, expires)

    async def delete_value(self, key: str, *, etag: str | None = None, request_id: str = "") -> bool:
        """Deletes a compare-exchange value, and returns whether it existed."""
        return (await self.batch([writes.delete_value(key, etag=etag)], request_id=request_id))[0].deleted

    async def counters(self, id: str, *, stale_ok: bool = False) -> dict[str, int]:
        """Returns all counters of a document."""
        request = pb.GetCountersRequest(database=self.name, id=id, stale_ok=stale_ok)
        return dict((await self._caller.call(request)).counters)

    async def add_to_counter(self, id: str, name: str, amount: int = 1, *, request_id: str = "") -> int:
        """Adds to a counter of a document, and returns the new value."""
        return (await self.batch([writes.add_to_counter(id, name, amount)], request_id=request_id))[0].counter

    async def delete_counter(self, id: str, name: str, *, request_id: str = "") -> bool:
        """Deletes a counter of a document, and returns whether it existed."""
        return (await self.batch([writes.delete_counter(id, name)], request_id=request_id))[0].changed

    # Attachments

    async def put_attachment(
        self,
        id: str,
        name: str,
        content: bytes | IO[bytes],
        *,
        content_type: str = "",
        etag: str | None = None,
        request_id: str = "",
    ) -> attachment_pb2.PutAttachmentResponse:
        """Attaches bytes or the rest of a file to a document. After a failover, a seekable file is sent again."""
        header = attachment_pb2.PutAttachmentRequest(
            database=self.name,
            id=id,
            name=name,
            content_type=content_type,
            precondition=_precondition(etag, None),
            request_id=request_id or new_request_id(),
        )
        return await attachments.upload(
            self._caller, header, io.BytesIO(content) if isinstance(content, bytes) else content
        )

    async def get_attachment(self, id: str, name: str, *, stale_ok: bool = False) -> bytes:
        """Returns the content of an attachment."""
        file = io.BytesIO()
        await self.download_attachment(id, name, file, stale_ok=stale_ok)
        return file.getvalue()

    async def download_attachment(
        self, id: str, name: str, file: IO[bytes], *, stale_ok: bool = False
    ) -> pb.Attachment:
        """Writes an attachment to a file, and verifies its SHA-256. After an error, discard the file."""
        request = attachment_pb2.ReadAttachmentRequest(database=self.name, id=id, name=name, stale_ok=stale_ok)
        return await attachments.download(self._caller, request, file)

    async def delete_attachment(self, id: str, name: str, *, etag: str | None = None, request_id: str = "") -> bool:
        """Deletes an attachment, and returns whether it existed."""
        request = attachment_pb2.DeleteAttachmentRequest(
            database=self.name, id=id, name=name, precondition=_precondition(etag, None), request_id=request_id
        )
        return (await self._caller.call(request)).deleted

    # Changes

    async def watch(
        self,
        *,
        after: str = "",
        from_start: bool = False,
        collection: str = "",
        prefix: str = "",
        with_documents: bool = True,
        until_current: bool = False,
    ) -> ChangeFeed:
        """Opens the change feed: after a cursor, with all existing documents, or by default from now on.

        With `until_current`, the feed ends when it has caught up.
        """
        request = change_pb2.WatchChangesRequest(
            database=self.name,
            after=after,
            from_start=from_start,
            collection=collection,
            prefix=prefix,
            with_documents=with_documents,
            until_current=until_current,
        )
        feed = ChangeFeed(self._caller, request)
        await feed._start()
        return feed

    async def create_subscription(self, name: str, query: str, *, after: str = "", from_start: bool = False) -> None:
        """Creates a subscription to the documents that match a query. By default it starts with new changes."""
        request = subscription_pb2.CreateSubscriptionRequest(
            database=self.name, name=name, query=query, after=after, from_start=from_start
        )
        await self._caller.call(request)

    async def list_subscriptions(self) -> list[subscription_pb2.Subscription]:
        """Returns the subscriptions with their workers and progress."""
        request = subscription_pb2.ListSubscriptionsRequest(database=self.name)
        return [it async for page in pages(self._caller, request) for it in page.subscriptions]

    async def delete_subscription(self, name: str) -> None:
        """Deletes a subscription, and disconnects its worker."""
        await self._caller.call(subscription_pb2.DeleteSubscriptionRequest(database=self.name, name=name))

    def worker(
        self, name: str, *, batch_size: int = 256, if_in_use: Literal["fail", "wait", "take-over"] = "fail"
    ) -> Worker:
        """Returns a worker for a subscription. It connects when its first batch is requested."""
        request = subscription_pb2.ConsumeOpen(
            database=self.name, name=name, worker=str(uuid.uuid4()), mode=_MODES[if_in_use], documents_max=batch_size
        )
        return Worker(self._caller, request)


async def pages(caller: Caller, request: Request[T]) -> AsyncIterator[T]:
    """Yields all responses of a list."""
    message: Any = request
    message.page_size = PAGE_SIZE
    while True:
        page = await caller.call(message)
        yield page
        if page.next_page_token in ("", message.page_token):
            return
        message.page_token = page.next_page_token
