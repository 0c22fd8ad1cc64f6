"""Tests with a real node, of what the conformance suite leaves out. The argument is the package of an Operator."""

import asyncio
import io
import os
import sys
import threading
import unittest
import uuid
from dataclasses import replace
from typing import Unpack

from relay import Relay

import rookery
from rookery import errors
from rookery.proto.database.v1.database_pb2 import SetDatabaseLimitRequest
from rookery.proto.document.v1 import change_pb2, document_pb2, document_pb2_grpc

CONTEXT = rookery.Context.load(sys.argv.pop(1))
DATABASE = f"python-{uuid.uuid4()}"


def setUpModule() -> None:
    with rookery.connect(CONTEXT) as client:
        client.create_database(DATABASE, replicas=1)


class Cluster(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self) -> None:
        self.client = self.connect(CONTEXT)
        self.db = self.client.database(DATABASE)
        # Each test has its own collection, prefix and subscription.
        self.name = uuid.uuid4().hex
        self.prefix = f"{self.name}/"

    def connect(self, context: rookery.Context, **options: Unpack[rookery.Options]) -> rookery.aio.Client:
        client = rookery.aio.connect(context, **options)
        self.addAsyncCleanup(client.close)
        return client

    async def relayed(self) -> tuple[Relay, rookery.aio.Client]:
        """Returns a client that is connected through a relay, and knows the node itself as its second address."""
        relay = Relay(CONTEXT.addresses[0])
        self.addCleanup(relay.close)
        context = replace(CONTEXT, addresses=[relay.address, CONTEXT.addresses[0]], server_name=relay.host)
        client = self.connect(context, prefer=relay.address)
        await client.whoami()
        return relay, client

    async def put(self) -> str:
        return (await self.db.put(self.prefix, {}, collection=self.name)).id

    async def test_silent_feed_resumes_on_another_node(self) -> None:
        relay, client = await self.relayed()
        async with await client.with_options(idle_timeout=0.5).database(DATABASE).watch(prefix=self.prefix) as feed:
            relay.is_silent = True
            id = await self.put()
            self.assertEqual((await anext(feed)).id, id)

    async def test_write_without_a_response_can_be_repeated(self) -> None:
        relay, client = await self.relayed()
        relay.is_silent = True
        with self.assertRaises(errors.UnknownOutcomeError) as raised:
            await client.with_options(address=relay.address, timeout=0.3).database(DATABASE).put(self.prefix, {})
        await self.db.put(self.prefix, {}, request_id=raised.exception.request_id)
        self.assertEqual([it.id async for it in self.db.documents(prefix=self.prefix)], [f"{self.prefix}1"])

    async def test_query_leaves_a_silent_node(self) -> None:
        id = await self.put()
        relay, client = await self.relayed()
        relay.is_silent = True
        query = client.with_options(attempt_timeout=1).database(DATABASE).query(f'from "{self.name}"')
        self.assertEqual([row.id async for row in query], [id])

    async def test_broken_upload_starts_again(self) -> None:
        id, content = await self.put(), os.urandom(1_200_000)
        relay, client = await self.relayed()
        relay.cut_after = 600_000
        file = io.BytesIO(content)
        file.seek(7)
        await client.with_options(address=relay.address).database(DATABASE).put_attachment(id, "file", file)
        self.assertTrue(relay.has_cut)
        self.assertTrue(await self.db.get_attachment(id, "file") == content[7:])

    async def test_refusal_during_an_upload_keeps_its_reason(self) -> None:
        id = await self.put()
        await self.client.call(SetDatabaseLimitRequest(name=DATABASE, size_bytes_max=1))
        self.addAsyncCleanup(self.client.call, SetDatabaseLimitRequest(name=DATABASE, size_bytes_max=0))
        db = self.client.with_options(attempts_max=1, attempt_timeout=30).database(DATABASE)
        with self.assertRaises(errors.DatabaseFullError):
            await db.put_attachment(id, "file", bytes(32 * 2**20))

    async def test_bulk_insert_continues_after_a_refused_batch(self) -> None:
        existing = await self.put()
        async with self.db.bulk_insert(on_existing="fail", batch_size=2, parallelism=1) as bulk:
            await bulk.put(self.prefix + "a", {})
            with self.assertRaises(errors.BatchRefusedError) as raised:
                await bulk.put(existing, {})
            await bulk.put(self.prefix + "b", {})
        error = raised.exception
        self.assertEqual((error.reason, error.metadata["id"]), ("CONCURRENCY", existing))
        self.assertEqual((error.ids, bulk.written), ((self.prefix + "a", existing), 1))

    async def test_transaction_that_failed_on_outdated_reads_runs_again(self) -> None:
        first, second = await self.put(), await self.put()

        async def body(tx: rookery.aio.Transaction) -> None:
            before = await tx.get(first)
            for id in first, second:
                await self.db.patch(id, {"n": 1})
            self.assertEqual(before, await tx.get(second))

        await self.db.transaction(body)

    async def test_replaced_worker_cannot_acknowledge(self) -> None:
        await self.put()
        await self.db.create_subscription(self.name, f'from "{self.name}"', from_start=True)
        async with self.db.worker(self.name) as old, self.db.worker(self.name, if_in_use="take-over") as new:
            batch = await anext(old)
            self.assertEqual((await anext(old)).documents[0].id, batch.documents[0].id)
            with self.assertRaises(errors.SubscriptionInUseError):
                await anext(self.db.worker(self.name))
            await anext(new)
            with self.assertRaises(errors.SubscriptionTakenError):
                await old.acknowledge(batch)

    async def test_generated_messages_and_stubs_reach_every_rpc(self) -> None:
        put = document_pb2.PutDocumentRequest(database=DATABASE, id=self.prefix, json=b"{}")
        ids = [(await self.client.call(put)).id for _ in range(2)]
        self.assertNotEqual(*ids)
        watch = change_pb2.WatchChangesRequest(
            database=DATABASE, prefix=self.prefix, from_start=True, until_current=True
        )
        self.assertEqual([it.id async for message in self.client.stream(watch) for it in message.changes], ids)
        stub = document_pb2_grpc.DocumentServiceStub(self.client.channel())  # type: ignore[no-untyped-call]
        self.assertEqual((await stub.PutDocument(put)).id, f"{self.prefix}3")

    async def test_node_with_another_name_is_refused(self) -> None:
        with self.assertRaises(errors.TlsError):
            await self.connect(replace(CONTEXT, server_name="other.example")).whoami()

    async def test_closed_client_refuses_calls(self) -> None:
        feed = await self.db.watch(prefix=self.prefix)
        await self.client.close()
        with self.assertRaisesRegex(errors.InvalidArgumentError, "closed"):
            await self.db.get("a")
        with self.assertRaisesRegex(errors.InvalidArgumentError, "closed"):
            await anext(feed)

    def test_another_thread_ends_blocking_iterations(self) -> None:
        db = self.enterContext(rookery.connect(CONTEXT)).database(DATABASE)
        db.create_subscription(self.name, f'from "{self.name}"')
        for stream in db.watch(prefix=self.prefix), db.worker(self.name):
            threading.Timer(0.1, stream.close).start()
            self.assertEqual(list(stream), [])

    # asyncio only
    async def test_cancelled_waits_lose_nothing_and_close_ends_them(self) -> None:
        await self.db.create_subscription(self.name, f'from "{self.name}"')
        feed, worker = await self.db.watch(prefix=self.prefix), self.db.worker(self.name)
        for stream in feed, worker:
            with self.assertRaises(TimeoutError):
                await asyncio.wait_for(anext(stream), 0.1)
        id, batch = await self.put(), await anext(worker)
        self.assertEqual([(await anext(feed)).id, batch.documents[0].id], [id, id])
        await worker.acknowledge(batch)
        for stream in feed, worker:
            waiting = asyncio.ensure_future(anext(stream, None))
            await asyncio.sleep(0.01)
            await stream.close()
            self.assertIsNone(await waiting)

    # end


unittest.main()
