"""Writes the two dumps in this folder with an empty, unsecured RavenDB server: write_dumps.py http://127.0.0.1:8080"""

import json
import pathlib
import sys
import urllib.request


def call(method, path, body):
    data = body if isinstance(body, bytes) else json.dumps(body).encode()
    url = sys.argv[1] + (path if path.startswith("/") else "/databases/shop/" + path)
    request = urllib.request.Request(url, data, {"Content-Type": "application/json"}, method=method)
    return urllib.request.urlopen(request).read()


call("PUT", "/admin/databases?name=shop&replicationFactor=1", {"DatabaseName": "shop"})
metadata = {"@collection": "Orders", "@expires": "2100-01-01T00:00:00.0000000Z"}
call("PUT", "docs?id=Orders/1", {"Name": 'Café "}', "Total": 12.5, "@metadata": metadata})
call("PUT", "docs?id=Orders/2", {"@metadata": {"@collection": "Orders"}})
call("PUT", "docs?id=plain", {"Lines": [1, {"a": None}]})
photo = bytes(at % 251 for at in range(600_000))
call("PUT", "attachments?id=Orders/1&name=photo&contentType=image/png", photo)
call("PUT", "attachments?id=Orders/2&name=copy", photo)
call("PUT", "attachments?id=Orders/2&name=empty", b"")
for kind, name in [("Increment", "Likes"), ("Increment", "Gone"), ("Delete", "Gone")]:
    operations = [{"Type": kind, "CounterName": name, "Delta": 5}]
    call("POST", "counters", {"Documents": [{"DocumentId": "Orders/1", "Operations": operations}]})

# An import skips time series and subscriptions. Revisions and time series contain raw bytes.
call("POST", "bulk_docs", {"Commands": [{"Type": "ForceRevisionCreation", "Id": "Orders/1"}]})
call("POST", "timeseries?docId=Orders/1", {"Name": "Price", "Appends": [{"Timestamp": "2020-01-01T00:00:00.0000000Z", "Values": [1.5]}]})
call("PUT", "cmpxchg?key=lock&index=0", {"Object": 1})
call("PUT", "subscriptions", {"Name": "all", "Query": "from Orders"})

for compression in ["Gzip", "Zstd"]:
    dump = call("POST", "smuggler/export?operationId=" + str(ord(compression[0])), {"CompressionAlgorithm": compression})
    pathlib.Path(__file__).with_name(compression.lower() + ".ravendbdump").write_bytes(dump)
