"""Serializable transactions with optimistic concurrency control.

A transaction remembers what it reads and buffers what it writes. It commits one batch that has a precondition for every
document that was read. The cluster keeps no locks and no state for an open transaction.
"""

from collections.abc import Awaitable, Callable, Iterable
from dataclasses import replace
from datetime import datetime
from typing import TypeVar

from .. import writes
from .._pending import Pending
from .._results import Document
from .._retry import backoff
from ..errors import ConcurrencyError, Error
from ..proto.document.v1 import document_pb2 as pb
from ..writes import Changes, Object
from .caller import Caller
from .transport import sleep

T = TypeVar("T")

RETRIES_MAX = 5


class Transaction:
    """One attempt of `Database.transaction`. The arguments of its methods are those of `Database`."""

    def __init__(self, caller: Caller, database: str) -> None:
        self._caller = caller if caller.unit is not None else replace(caller, unit={})
        self._loads = caller.loads
        self._database = database
        self._reads: dict[str, pb.Document | None] = {}
        self._snapshots = 0
        self._pending = Pending()

    async def get(self, id: str) -> Document | None:
        """Returns a document. Reads are repeatable, and see this transaction's puts and deletes."""
        return (await self.get_many([id]))[0]

    async def get_many(self, ids: Iterable[str]) -> list[Document | None]:
        """Returns up to 1,000 documents with one call."""
        ids = list(ids)
        if unread := [id for id in dict.fromkeys(ids) if id not in self._reads]:
            for id, stored in zip(unread, await read(self._caller, self._database, unread), strict=True):
                # The first read counts, even if another one was running at the same time.
                self._reads.setdefault(id, stored)
            self._snapshots += 1
        views = (self._pending.view(id, self._reads[id]) for id in ids)
        return [None if it is None else Document(it, self._loads) for it in views]

    def put(
        self,
        id: str,
        document: Object,
        *,
        collection: str | None = None,
        expires: datetime | None = None,
        refresh: datetime | None = None,
    ) -> None:
        """Stores a document. To know a generated ID in advance, use `Database.reserve_ids`."""
        self._pending.put(writes.put(id, document, collection=collection, expires=expires, refresh=refresh))

    def patch(
        self,
        id: str,
        changes: Changes,
        *,
        if_missing: Object | None = None,
        collection: str | None = None,
        expires: datetime | None = None,
    ) -> None:
        """Patches a document that this transaction has not written. It cannot be read afterwards."""
        self._pending.patch(writes.patch(id, changes, if_missing=if_missing, collection=collection, expires=expires))

    def delete(self, id: str) -> None:
        """Deletes a document. A later put cancels the delete, so the counters and attachments stay."""
        self._pending.delete(writes.delete(id))

    def put_value(
        self,
        key: str,
        value: object,
        *,
        etag: str | None = None,
        exists: bool | None = None,
        expires: datetime | None = None,
    ) -> None:
        """Stores a compare-exchange value. To update one, read it inside the transaction and pass its etag."""
        self._pending.write_value(writes.put_value(key, value, etag=etag, exists=exists, expires=expires))

    def delete_value(self, key: str, *, etag: str | None = None) -> None:
        """Deletes a compare-exchange value."""
        self._pending.write_value(writes.delete_value(key, etag=etag))

    def add_to_counter(self, id: str, name: str, amount: int = 1) -> None:
        """Adds to a counter of a document."""
        self._pending.add_to_counter(id, name, amount)

    def rollback(self) -> None:
        """Discards all writes so far. The reads are still validated."""
        self._pending = Pending()

    async def _commit(self) -> None:
        batch = self._pending.batch(self._reads)
        # The reads of one snapshot are consistent without a validation.
        if self._snapshots > 1 or not all(write.HasField("check") for write in batch):
            await self._caller.call(pb.BatchWriteRequest(database=self._database, writes=batch))


async def run(caller: Caller, database: str, body: Callable[[Transaction], Awaitable[T]]) -> T:
    """Runs `body` until its transaction has no conflict."""
    retries = 0
    while True:
        transaction = Transaction(caller, database)
        failure: Exception | None = None
        try:
            result = await body(transaction)
        except Exception as error:
            # The cause may be an inconsistent state that `body` has seen, so its reads are validated.
            failure = error
            transaction.rollback()
        try:
            await transaction._commit()
        except ConcurrencyError:
            if retries == RETRIES_MAX:
                raise
            retries += 1
            await sleep(backoff(retries))
            continue
        except Error:
            if failure is None:
                raise
        if failure is not None:
            raise failure
        return result


async def read(caller: Caller, database: str, ids: list[str], stale_ok: bool = False) -> list[pb.Document | None]:
    """Returns one item for each ID."""
    if not ids:
        return []
    response = await caller.call(pb.GetDocumentsRequest(database=database, ids=ids, stale_ok=stale_ok))
    found = {document.id: document for document in response.documents}
    return [found.get(id) for id in ids]
