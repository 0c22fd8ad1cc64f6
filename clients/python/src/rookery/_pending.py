"""The reads and writes of a transaction, and the batch that commits them. It performs no I/O."""

from .errors import InvalidArgumentError
from .proto.document.v1 import document_pb2 as pb
from .writes import add_to_counter, check


class Pending:
    """The buffered writes of one attempt. Only the last write of each document or value is sent."""

    def __init__(self) -> None:
        self._documents: dict[str, pb.Write] = {}
        self._generated: list[pb.Write] = []
        self._values: dict[str, pb.Write] = {}
        self._counters: dict[str, dict[str, int]] = {}

    def put(self, write: pb.Write) -> None:
        """Buffers a put. Without a collection, it keeps the one that an earlier write has left."""
        if write.id.endswith("/"):
            self._generated.append(write)
            return
        earlier = self._documents.get(write.id)
        if earlier is not None and not write.put.HasField("collection"):
            if earlier.HasField("delete"):
                write.put.collection = ""
            elif earlier.put.HasField("collection") or earlier.patch.HasField("collection"):
                write.put.collection = earlier.put.collection or earlier.patch.collection
        self._documents[write.id] = write

    def delete(self, write: pb.Write) -> None:
        """Buffers a delete, which discards the additions to the document's counters."""
        self._counters.pop(write.id, None)
        self._documents[write.id] = write

    def patch(self, write: pb.Write) -> None:
        """Buffers a patch."""
        if write.id in self._documents:
            raise InvalidArgumentError(
                f"cannot patch {write.id!r}: the transaction has already written it; combine the changes into one write"
            )
        self._documents[write.id] = write

    def write_value(self, write: pb.Write) -> None:
        """Buffers the write of a value. The first precondition is kept, because it guards the stored value."""
        earlier = self._values.get(write.id)
        if earlier is not None and earlier.HasField("precondition"):
            write.precondition.CopyFrom(earlier.precondition)
        self._values[write.id] = write

    def add_to_counter(self, id: str, name: str, amount: int) -> None:
        """Buffers an addition."""
        counters = self._counters.setdefault(id, {})
        total = counters.get(name, 0) + amount
        if not -(2**63) <= total < 2**63:
            raise InvalidArgumentError(f"the additions to counter {name!r} overflow a 64-bit integer")
        counters[name] = total

    def view(self, id: str, stored: pb.Document | None) -> pb.Document | None:
        """Returns a document that was read, with its buffered write applied."""
        write = self._documents.get(id)
        if write is None:
            return stored
        if write.HasField("delete"):
            return None
        if write.HasField("patch"):
            raise InvalidArgumentError(
                f"cannot read {id!r}: its patch is not applied until the commit; read it before patching it"
            )
        put = write.put
        return pb.Document(
            id=id,
            collection=put.collection if put.HasField("collection") or stored is None else stored.collection,
            json=put.json,
            expires_unix_ms=put.expires_unix_ms,
            refresh_unix_ms=put.refresh_unix_ms,
        )

    def batch(self, reads: dict[str, pb.Document | None]) -> list[pb.Write]:
        """Returns the writes, with a precondition for every document that was read."""
        documents = dict(self._documents)
        for id, stored in reads.items():
            guard = check(id, exists=False) if stored is None else check(id, etag=stored.etag)
            if id in documents:
                guard.MergeFrom(documents[id])
            documents[id] = guard
        counters = (add_to_counter(id, *item) for id, amounts in self._counters.items() for item in amounts.items())
        return [*documents.values(), *self._generated, *self._values.values(), *counters]
