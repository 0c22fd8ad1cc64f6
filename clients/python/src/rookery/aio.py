"""The client for asyncio. A client belongs to the event loop of its first call."""

from ._asyncio.bulk import BulkInsert
from ._asyncio.changes import ChangeFeed, Worker
from ._asyncio.client import Client, connect
from ._asyncio.database import Database
from ._asyncio.query import Query
from ._asyncio.transaction import Transaction

__all__ = ["BulkInsert", "ChangeFeed", "Client", "Database", "Query", "Transaction", "Worker", "connect"]
