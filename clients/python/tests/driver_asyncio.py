"""The driver of the conformance suite. See clients/conformance/README.md."""

import asyncio
import hashlib
import json
import sys
from typing import Any

import rookery
from rookery import errors
from rookery.json import dumps, loads
from rookery.proto.config.v1 import client_configuration_pb2 as config
from rookery.proto.database.v1.database_pb2 import GetDatabaseStatisticsRequest

Json = dict[str, Any]


class ApplicationError(errors.Error):
    pass


KINDS = {
    ApplicationError: "application",
    errors.AlreadyExistsError: "already-exists",
    errors.ConflictError: "conflict",
    errors.ContextError: "context",
    errors.DeadlineExceededError: "timeout",
    errors.FailedPreconditionError: "precondition",
    errors.InvalidArgumentError: "invalid",
    errors.NotFoundError: "not-found",
    errors.PermissionDeniedError: "denied",
    errors.ResourceExhaustedError: "exhausted",
    errors.ServerError: "server",
    errors.UnauthenticatedError: "unauthenticated",
    errors.UnavailableError: "unavailable",
    errors.UnknownOutcomeError: "unknown-outcome",
}

clients: dict[str, rookery.aio.Client] = {}
feeds: dict[str, rookery.aio.ChangeFeed] = {}
workers: dict[str, rookery.aio.Worker] = {}
batches: dict[str, rookery.Batch] = {}


async def main() -> None:
    while line := await read_line():
        try:
            respond({"ok": await handle(json.loads(line)) or {}})
        except errors.Error as error:
            details = {
                "kind": next((KINDS[it] for it in type(error).__mro__ if it in KINDS), type(error).__name__),
                "reason": error.reason,
                "metadata": error.metadata,
                "fields": list(error.violations),
                "has_retry_delay": error.retry_after is not None,
                "message": str(error),
            }
            respond({"error": details})


async def read_line() -> bytes:
    return await asyncio.to_thread(sys.stdin.buffer.readline)


def respond(response: Json) -> None:
    print(json.dumps(response), flush=True)


async def handle(request: Json) -> Json | None:
    if request["op"] == "connect":
        clients[request["client"]] = rookery.aio.connect(
            request["path"], attempts_max=request.get("attempts_max", 40), address=request.get("only_address")
        )
        return None
    client = clients[request["client"]]
    for group in documents, details, streams, administration:
        if (result := await group(client, client.database(request["database"]), request)) is not None:
            return result
    sys.exit(f"unknown operation {request['op']}")


def described(document: rookery.Document | None) -> Json:
    if document is None:
        return {"found": False}
    text = dumps(document).decode()
    return {"found": True, "id": document.id, "collection": document.collection, "etag": document.etag, "json": text}


def condition(request: Json) -> Json:
    return {"etag": request.get("etag"), "exists": False if request.get("must_not_exist") else None}


async def documents(client: rookery.aio.Client, db: rookery.aio.Database, request: Json) -> Json | None:
    id = request.get("id", "")
    match request["op"]:
        case "put":
            options = {"collection": request.get("collection"), "request_id": request.get("request_id", "")}
            put = await db.put(id, loads(request["json"]), **options, **condition(request))
            return {"id": put.id, "etag": put.etag}
        case "get":
            return described(await db.get(id))
        case "get_many":
            return {"documents": [described(it) for it in await db.get_many(request["ids"])]}
        case "delete":
            return {"deleted": await db.delete(id, etag=request.get("etag"))}
        case "merge_patch" | "json_patch":
            return {"changed": (await db.patch(id, loads(request["patch"]))).changed}
        case "transaction":
            return await transaction(db, request["steps"])
        case "query":
            query = db.query(request["query"], loads(request.get("parameters", "{}")))
            return {"rows": [described(row) async for row in query.with_options(page_size=request.get("page_size"))]}
        case "unit_of_work":
            unit = client.unit_of_work().database(db.name)
            for _ in range(request["count"]):
                await unit.get(id)
            return {}
        case "bulk_insert":
            async with db.bulk_insert(collection=request["collection"], batch_size=request["batch_size"]) as bulk:
                for number in range(request["count"]):
                    if number == request.get("pause_after"):
                        respond({"ok": {"paused": True}})
                        await read_line()
                    await bulk.put(id, {"n": number})
            return {"written": bulk.written}
    return None


async def transaction(db: rookery.aio.Database, steps: list[Json]) -> Json:
    attempts = 0

    async def body(tx: rookery.aio.Transaction) -> Json:
        nonlocal attempts
        attempts += 1
        reads = []
        for step in steps:
            match step["op"]:
                case "get":
                    reads.append(described(await tx.get(step["id"])))
                case "put":
                    tx.put(step["id"], loads(step["json"]))
                case "delete":
                    tx.delete(step["id"])
                case "add_to_counter":
                    tx.add_to_counter(step["id"], step["name"], int(step["amount"]))
                case "interfere" if attempts <= step["attempts"]:
                    await db.put(step["id"], loads(step["json"]))
                case "fail":
                    raise ApplicationError("the transaction has failed")
        return {"attempts": attempts, "reads": reads}

    return await db.transaction(body)


async def details(client: rookery.aio.Client, db: rookery.aio.Database, request: Json) -> Json | None:
    id, name, key = request.get("id", ""), request.get("name", ""), request.get("key", "")
    match request["op"]:
        case "add_to_counter":
            return {"value": str(await db.add_to_counter(id, name, int(request["amount"])))}
        case "counters":
            return {"counters": {name: str(value) for name, value in (await db.counters(id)).items()}}
        case "put_value":
            return {"etag": (await db.put_value(key, loads(request["json"]), **condition(request))).etag}
        case "get_value":
            value = await db.get_value(key)
            return (
                {"found": True, "etag": value.etag, "json": dumps(value.value).decode()} if value else {"found": False}
            )
        case "delete_value":
            return {"deleted": await db.delete_value(key, etag=request.get("etag"))}
        case "put_attachment":
            content = (bytes(range(251)) * (request["bytes"] // 251 + 1))[: request["bytes"]]
            response = await db.put_attachment(id, name, content, content_type=request["content_type"])
            return {"sha256": response.attachment.sha256}
        case "get_attachment":
            content = await db.get_attachment(id, name)
            return {"bytes": len(content), "sha256": hashlib.sha256(content).hexdigest()}
        case "delete_attachment":
            return {"deleted": await db.delete_attachment(id, name)}
    return None


async def streams(client: rookery.aio.Client, db: rookery.aio.Database, request: Json) -> Json | None:
    handle = request.get("handle", "")
    match request["op"]:
        case "watch":
            options = {name: request[name] for name in ("from_start", "after", "collection") if name in request}
            feeds[handle] = await db.watch(**options)
        case "next_changes":
            changes = [await anext(feeds[handle]) for _ in range(request["count"])]
            found = [described(it.document) | {"kind": it.kind, "id": it.id} for it in changes]
            return {"changes": found, "cursor": feeds[handle].cursor}
        case "create_subscription":
            await db.create_subscription(request["name"], request["query"], from_start=True)
        case "delete_subscription":
            await db.delete_subscription(request["name"])
        case "worker":
            workers[handle] = db.worker(request["name"], batch_size=request["batch_size"])
        case "next_batch":
            batches[handle] = await anext(workers[handle])
            return {"ids": [it.id for it in batches[handle].documents]}
        case "acknowledge":
            await workers[handle].acknowledge(batches[handle])
        case "close":
            await (feeds.pop(handle) if handle in feeds else workers.pop(handle)).close()
        case _:
            return None
    return {}


async def administration(client: rookery.aio.Client, db: rookery.aio.Database, request: Json) -> Json | None:
    match request["op"]:
        case "addresses":
            await client.whoami()
            return {"count": len(client.addresses)}
        case "log_in":
            await client.log_in(request["code"])
        case "create_database" | "delete_database":
            await getattr(client, request["op"])(db.name)
        case "list_databases" | "list_certificates":
            return {"names": [it.name for it in await getattr(client, request["op"])()]}
        case "generate_certificate":
            package = await client.generate_certificate(request["name"], clearance="user", grants={db.name: "rw"})
            package.save(request["path"])
            return {"thumbprint": package.certificate.thumbprint}
        case "disable_certificate" | "enable_certificate" | "delete_certificate":
            await getattr(client, request["op"])(request["thumbprint"])
        case "statistics":
            statistics = await client.call(GetDatabaseStatisticsRequest(name=db.name))
            return {"documents": statistics.documents, "node": statistics.node}
        case "set_client_configuration":
            configuration = config.ClientConfiguration(
                requests_per_unit_max=request["requests_per_unit_max"],
                read_balance=config.READ_BALANCE_ROUND_ROBIN if request["round_robin"] else config.READ_BALANCE_NONE,
            )
            await client.call(
                config.SetDatabaseClientConfigurationRequest(database=db.name, configuration=configuration)
            )
        case _:
            return None
    return {}


asyncio.run(main())
