"""Compares the library with raw grpcio calls that do the same work. The argument is the package of an Operator.

Both take turns in short rounds, and the median of their ratios counts. Exits with 1 if the library costs too much.
"""

import asyncio
import json
import statistics
import sys
import time
import uuid
from collections.abc import Callable
from typing import Any

import grpc

import rookery
from rookery.proto.document.v1 import document_pb2 as pb
from rookery.proto.document.v1.document_pb2_grpc import DocumentServiceStub

COST_MAX = 0.15
ROUNDS = 41
CALLS = 50
DATABASE = f"bench-{uuid.uuid4()}"
ORDER = {
    "customer": "ann",
    "total": 12.5,
    "lines": [{"product": f"p/{n}", "price": 1.25, "count": n} for n in range(8)],
}
QUERY = "from Orders"


def get_request() -> pb.GetDocumentRequest:
    return pb.GetDocumentRequest(database=DATABASE, id="orders/1")


def put_request() -> pb.PutDocumentRequest:
    text = json.dumps(ORDER, separators=(",", ":")).encode()
    return pb.PutDocumentRequest(database=DATABASE, id="orders/1", json=text, request_id=str(uuid.uuid4()))


def query_request() -> pb.QueryDocumentsRequest:
    return pb.QueryDocumentsRequest(database=DATABASE, query=QUERY, page_size=1000)


def compare(name: str, raw: Callable[[], Any], library: Callable[[], Any], repeat: Callable[[Any], None]) -> bool:
    def microseconds(call: Callable[[], Any]) -> float:
        start = time.perf_counter()
        repeat(call)
        return (time.perf_counter() - start) / CALLS * 1e6

    rounds = [(microseconds(raw), microseconds(library)) for _ in range(ROUNDS)]
    raw_time, library_time = map(statistics.median, zip(*rounds, strict=True))
    cost = statistics.median(library / raw for raw, library in rounds) - 1
    print(f"{name:<32} raw {raw_time:6.0f} µs   library {library_time:6.0f} µs   {cost:+6.1%}", flush=True)
    return cost <= COST_MAX


def blocking(context: rookery.Context, credentials: grpc.ChannelCredentials) -> list[bool]:
    def repeat(call: Callable[[], Any]) -> None:
        for _ in range(CALLS):
            call()

    def raw_query() -> list[Any]:
        return [json.loads(row.json) for it in stub.QueryDocuments(query_request(), timeout=30) for row in it.rows]

    db = rookery.connect(context).create_database(DATABASE)
    for _ in range(20):
        db.put("orders/", ORDER, collection="Orders")
    channel = grpc.secure_channel(context.addresses[0], credentials, [("grpc.enable_http_proxy", 0)])
    stub = DocumentServiceStub(channel)  # type: ignore[no-untyped-call]
    pairs: dict[str, tuple[Callable[[], Any], Callable[[], Any]]] = {
        "get": (
            lambda: json.loads(stub.GetDocument(get_request(), timeout=30).document.json),
            lambda: db.get("orders/1"),
        ),
        "put": (lambda: stub.PutDocument(put_request(), timeout=30), lambda: db.put("orders/1", ORDER)),
        "query of 20 rows": (raw_query, lambda: db.query(QUERY).to_list()),
    }
    return [compare(f"Python {name}", *pair, repeat) for name, pair in pairs.items()]


def with_asyncio(context: rookery.Context, credentials: grpc.ChannelCredentials, runner: asyncio.Runner) -> list[bool]:
    async def repeat(call: Callable[[], Any]) -> None:
        for _ in range(CALLS):
            await call()

    async def raw_get() -> Any:
        return json.loads((await stub.GetDocument(get_request(), timeout=30)).document.json)

    async def raw_query() -> list[Any]:
        return [
            json.loads(row.json) async for it in stub.QueryDocuments(query_request(), timeout=30) for row in it.rows
        ]

    db = rookery.aio.connect(context).database(DATABASE)
    channel = grpc.aio.secure_channel(context.addresses[0], credentials, [("grpc.enable_http_proxy", 0)])
    stub = DocumentServiceStub(channel)  # type: ignore[no-untyped-call]
    pairs: dict[str, tuple[Callable[[], Any], Callable[[], Any]]] = {
        "get": (raw_get, lambda: db.get("orders/1")),
        "put": (lambda: stub.PutDocument(put_request(), timeout=30), lambda: db.put("orders/1", ORDER)),
        "query of 20 rows": (raw_query, lambda: db.query(QUERY).to_list()),
    }
    return [compare(f"Python asyncio {name}", *pair, lambda it: runner.run(repeat(it))) for name, pair in pairs.items()]


def main() -> None:
    context = rookery.Context.load(sys.argv[1])
    credentials = grpc.ssl_channel_credentials(context.ca, context.key, context.certificate)
    results = blocking(context, credentials)
    with asyncio.Runner() as runner:
        results += with_asyncio(context, credentials, runner)
    sys.exit(None if all(results) else f"the library costs more than {COST_MAX:.0%}")


main()
