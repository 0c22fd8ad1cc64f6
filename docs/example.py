"""Uses Rookery from Python: a patch, a transaction, the change feed and queries.

    pip install grpcio grpcio-reflection
    python example.py PACKAGE.zip DATABASE

Requires Python 3.11, and a package from `rookery cert generate` with Read/Write access. Overwrites the documents
accounts/ann and accounts/bob. The API is loaded through gRPC reflection; you can also generate stubs from proto/.
"""

import json
import random
import sys
import time
import tomllib
import uuid
import zipfile
from decimal import Decimal

import grpc
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase

RETRIES_MAX = 5


def main(package, name):
    with connect(package) as channel:
        db = Database(channel, name)
        for account in ("accounts/ann", "accounts/bob"):
            db.write("PutDocument", id=account, collection="Accounts", json=b'{"balance":100,"rate":1.10}')
        cursor = print_changes(db, from_start=True)

        print("patch")
        db.write("PatchDocument", id="accounts/ann", patch=merge_patch(owner="Ann"))
        cursor = print_changes(db, after=cursor)

        print("transaction")
        transfer(db, "accounts/ann", "accounts/bob", 30)
        print_changes(db, after=cursor)

        print("query")
        text = "from Accounts where balance >= $least order by balance desc select id(), balance, rate"
        for row in query(db, text, {"least": 50}, page_size=1):
            print(" ", row["Id"], row["balance"], row["rate"])
        [total] = query(db, "from Accounts select count(), sum(balance)")
        print(" ", total["Count"], "accounts hold", total["balance"])


def query(db, text, parameters=None, page_size=1000):
    """Yields the rows of a query, and requests pages as they are needed. Decimal keeps the numbers exact."""
    request = {"query": text, "parameters": json.dumps(parameters or {}).encode(), "page_size": page_size}
    while True:
        # Receive the whole page first, so that a slow consumer does not run into the deadline.
        messages = list(db.call("DocumentService", "QueryDocuments", **request))
        for message in messages:
            for row in message.rows:
                yield json.loads(row.json, parse_float=Decimal)
        request["page_token"] = messages[-1].summary.next_page_token
        if not request["page_token"]:
            return


def transfer(db, source, target, amount):
    """Moves money atomically. Starts over if another client changes either account in the meantime."""
    for attempt in range(RETRIES_MAX + 1):
        accounts = db.call("DocumentService", "GetDocuments", ids=[source, target]).documents
        writes = []
        for account, change in zip(accounts, (-amount, amount), strict=True):
            balance = json.loads(account.json)["balance"] + change
            if balance < 0:
                raise ValueError(f"{account.id} has insufficient funds")
            patch = merge_patch(balance=balance)
            writes.append({"id": account.id, "precondition": {"etag": account.etag}, "patch": patch})
        try:
            return db.write("BatchWrite", writes=writes)
        except grpc.RpcError as error:
            if error.code() != grpc.StatusCode.ABORTED or attempt == RETRIES_MAX:
                raise
            time.sleep(random.uniform(0, 0.025 * 2**attempt))


def print_changes(db, **start):
    """Prints changes until the feed has caught up. Returns a cursor, which resumes the feed on any node."""
    feed = db.call(
        "ChangeService", "WatchChanges", prefix="accounts/", with_documents=True, until_current=True, **start
    )
    for message in feed:
        for change in message.changes:
            print(" ", change.id, change.document.json.decode() if change.HasField("document") else "deleted")
        cursor = message.cursor
    return cursor


def merge_patch(**members):
    return {"merge_patch": json.dumps(members).encode()}


class Database:
    """Calls the document services for one database."""

    def __init__(self, channel, name):
        self.channel = channel
        self.name = name
        self.pool = DescriptorPool(ProtoReflectionDescriptorDatabase(channel))

    def call(self, service, rpc, **fields):
        service = self.pool.FindServiceByName(f"rookery.document.v1.{service}")
        method = service.methods_by_name[rpc]
        request = GetMessageClass(method.input_type)
        response = GetMessageClass(method.output_type)
        stub = self.channel.unary_stream if method.server_streaming else self.channel.unary_unary
        call = stub(f"/{service.full_name}/{rpc}", request.SerializeToString, response.FromString)
        return call(request(database=self.name, **fields), timeout=30)

    def write(self, rpc, **fields):
        # If you add retries after timeouts, reuse the request ID: the write is then applied only once.
        return self.call("DocumentService", rpc, request_id=str(uuid.uuid4()), **fields)


def connect(package):
    with zipfile.ZipFile(package) as archive:
        context = tomllib.loads(archive.read("context.toml").decode())
        credentials = grpc.ssl_channel_credentials(
            root_certificates=archive.read(context["ca"]),
            private_key=archive.read(context["key"]),
            certificate_chain=archive.read(context["certificate"]),
        )
    # Responses can be larger than gRPC's default limit of 4 MiB.
    options = [("grpc.max_receive_message_length", 17 * 1024 * 1024)]
    return grpc.secure_channel(context["addresses"][0], credentials, options)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(*sys.argv[1:])
