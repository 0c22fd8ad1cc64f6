"""Client for the Rookery document database. `rookery.aio` has the same API for asyncio.

shop = rookery.connect("alice.zip").database("shop")
shop.put("orders/", {"total": 12.5}, collection="Orders")
"""

from . import aio, errors, json, writes
from ._blocking.bulk import BulkInsert
from ._blocking.changes import ChangeFeed, Worker
from ._blocking.client import Client, connect
from ._blocking.database import Database
from ._blocking.query import Query
from ._blocking.transaction import Transaction
from ._context import Context
from ._results import Batch, Change, Document, Package, Page, Value
from ._settings import Options
from .errors import Error

__all__ = [
    "Batch",
    "BulkInsert",
    "Change",
    "ChangeFeed",
    "Client",
    "Context",
    "Database",
    "Document",
    "Error",
    "Options",
    "Package",
    "Page",
    "Query",
    "Transaction",
    "Value",
    "Worker",
    "aio",
    "connect",
    "errors",
    "json",
    "writes",
]
