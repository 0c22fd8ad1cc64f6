"""Moves Northwind from real RavenDB servers into Rookery, by file and by migration, and compares it with the server.

Run it with `./dev ravendb`. The servers come from PyPI's ravendb-embedded, and .NET from conda-forge, which needs
micromamba. They listen only on loopback. The expected content is read through RavenDB's document API, not from a dump.
"""

import argparse
import contextlib
import dataclasses
import hashlib
import http.client
import io
import json
import os
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import time
import urllib.parse
import zipfile
from decimal import Decimal
from pathlib import Path

import rookery
from rookery.proto.document.v1.revision_pb2 import GetRevisionRequest

# The versions of ravendb-embedded and of .NET, by the major version of RavenDB.
VERSIONS = {"5": ("5.4.0", "8"), "6": ("6.2.4", "8"), "7": ("7.2.7", "10")}
SERVER_FOLDER = "ravendb_embedded/target/nuget/contentFiles/any/any/RavenDBServer/"
START_SECONDS_MAX = 300


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("versions", nargs="*", metavar="VERSION", help="5, 6 or 7 (default: all)")
    parser.add_argument("--rookery", required=True, help="the binary")
    parser.add_argument("--cache", required=True, type=Path, help="folder for the servers")
    parser.add_argument("--record", type=Path, metavar="FOLDER", help="only write the small dump of the test suite")
    arguments = parser.parse_args()
    if set(arguments.versions) - set(VERSIONS):
        parser.error("the versions are 5, 6 and 7")
    problems = []
    for version in arguments.versions or VERSIONS:
        command = install(arguments.cache.resolve(), version)
        with tempfile.TemporaryDirectory() as folder, ravendb(command, Path(folder)) as source:
            if arguments.record:
                create_shop(source)
                (arguments.record / f"shop-{version}.ravendbdump").write_bytes(source.export("Shop"))
                continue
            with playground(arguments.rookery, Path(folder)) as target:
                problems += [f"RavenDB {version}: {problem}" for problem in check(source, target)]
    sys.exit("\n".join(problems) or None)


def check(source, target):
    """Yields the differences."""
    print("RavenDB", source.json("GET", "/build/version")["FullVersion"], flush=True)
    source.create_database("Northwind")
    source.call("POST", "/databases/Northwind/studio/sample-data")
    expected = source.content("Northwind")
    print("  server:", summary(expected), flush=True)
    yield from (f"the server has no {kind}" for kind, items in expected.items() if not items)

    (target.folder / "northwind.ravendbdump").write_bytes(source.export("Northwind"))
    target.run("db create imported")
    target.run("db import imported northwind.ravendbdump")
    source.generate("mover", "Operator", {})
    source.generate("app", "ValidUser", {"Northwind": "ReadWrite"})
    source.generate("guarded", "Operator", {}, TwoFactorAuthenticationKey="JBSWY3DPEHPK3PXP")
    login = f"--ravendb 127.0.0.1:{source.port} --source-ca ca.crt --source-cert mover.crt --source-key mover.key"
    target.run(f"db migrate Northwind --as migrated {login} --certificates --yes")
    for name in ("imported", "migrated"):
        found = target.content(name)
        for id, versions in found["revisions"].items():
            # A history starts with the current version, also if RavenDB has kept no revision of it.
            if versions == [expected["documents"].get(id), *expected["revisions"].get(id, [])]:
                del versions[0]
        found["revisions"] = {id: versions for id, versions in found["revisions"].items() if versions}
        print(f"  {name}:", summary(found), flush=True)
        yield from (f"{name}: {difference}" for difference in differences(expected, found))
    yield from check_application(target)
    names = {it["name"] for it in parse(target.run("cert list -o json"))}
    yield from (f"the certificate {name} was registered" for name in names & {"mover", "guarded"})


def check_application(target):
    """Checks that the certificate of an application has the access that it had in RavenDB, and no more."""
    with target.connect_as("app") as client:
        client.database("migrated").put("notes/1", {})
        with contextlib.suppress(rookery.errors.PermissionDeniedError):
            client.database("imported").get("orders/1-A")
            yield "the application can read a database without a permission"
    print("  the application has logged in with its certificate", flush=True)


def summary(content):
    counts = {kind: len(items) for kind, items in content.items()}
    counts["revisions"] = sum(map(len, content["revisions"].values()))
    return ", ".join(f"{count} {kind}" for kind, count in counts.items())


def differences(expected, found):
    for kind in expected:
        keys = sorted(expected[kind].keys() | found[kind].keys())
        wrong = [key for key in keys if expected[kind].get(key) != found[kind].get(key)]
        if wrong:
            key = wrong[0]
            first = f"{key}: {str(expected[kind].get(key))[:300]} became {str(found[kind].get(key))[:300]}"
            yield f"{len(wrong)} {kind} differ, such as {first}"


def parse(text):
    return json.loads(text, parse_float=Decimal)


def empty_content():
    return {kind: {} for kind in ("documents", "attachments", "counters", "revisions", "values")}


# RavenDB


def install(cache, version):
    """Installs a server and its runtime, unless they are cached. Returns the command that starts it."""
    package, dotnet = VERSIONS[version]
    runtime, server = cache / f"dotnet-{dotnet}", cache / f"ravendb-{package}"
    if not (runtime / "lib/dotnet/dotnet").exists():
        if not shutil.which("micromamba"):
            sys.exit("micromamba is missing: install it, because .NET comes from conda-forge")
        run("micromamba", "create", "-q", "-y", "-p", runtime, "-c", "conda-forge", f"dotnet-aspnetcore={dotnet}")
    if not server.exists():
        with tempfile.TemporaryDirectory(dir=cache) as folder:
            run(sys.executable, "-m", "pip", "download", "--no-deps", "--only-binary", ":all:", "-d", folder,
                f"ravendb-embedded=={package}")
            with zipfile.ZipFile(next(Path(folder).glob("*.whl"))) as wheel:
                is_needed = lambda name: name.startswith(SERVER_FOLDER) and "onnx" not in name
                wheel.extractall(folder, filter(is_needed, wheel.namelist()))
            # The server asks for a newer patch release of .NET than conda-forge has.
            file = Path(folder, SERVER_FOLDER, "Raven.Server.runtimeconfig.json")
            settings = json.loads(file.read_text())
            for framework in settings["runtimeOptions"]["frameworks"]:
                framework["version"] = f"{dotnet}.0.0"
            file.write_text(json.dumps(settings))
            file.parent.rename(server)
    return [runtime / "lib/dotnet/dotnet", server / "Raven.Server.dll"]


@contextlib.contextmanager
def ravendb(command, folder):
    create_certificates(folder)
    admin = hashlib.sha1(ssl.PEM_cert_to_DER_cert((folder / "admin.crt").read_text())).hexdigest().upper()
    server = RavenDb(folder, free_port())
    settings = {
        "ServerUrl": f"https://127.0.0.1:{server.port}",
        "ServerUrl.Tcp": f"tcp://127.0.0.1:{free_port()}",
        "Setup.Mode": "None",
        "License.Eula.Accepted": "true",
        "Updates.BackgroundChecks.Disable": "true",
        "DataDir": folder / "ravendb",
        "Logs.Path": folder / "logs",
        "Security.Certificate.Path": folder / "server.pfx",
        "Security.WellKnownCertificates.Admin": admin,
    }
    arguments = [*command, "--non-interactive", *(f"--{name}={value}" for name, value in settings.items())]
    libraries = command[0].parents[1]
    environment = {"HOME": str(folder), "LD_LIBRARY_PATH": str(libraries), "DOTNET_gcServer": "0"}
    with started(arguments, environment, folder / "ravendb.log", lambda: server.call("GET", "/databases")):
        yield server


def create_certificates(folder):
    """Writes a CA, and the certificates of the server and its first administrator."""
    def new(name, *options):
        run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "400", "-subj", f"/CN={name}",
            "-keyout", f"{name}.key", "-out", f"{name}.crt", *options, cwd=folder)

    new("ca")
    extensions = [
        "basicConstraints=CA:FALSE",
        "keyUsage=digitalSignature,keyEncipherment",
        "extendedKeyUsage=serverAuth,clientAuth",
        "subjectAltName=IP:127.0.0.1,DNS:localhost",
    ]
    for name in ("server", "admin"):
        new(name, "-CA", "ca.crt", "-CAkey", "ca.key", *(it for text in extensions for it in ("-addext", text)))
    run("openssl", "pkcs12", "-export", "-in", "server.crt", "-inkey", "server.key", "-out", "server.pfx",
        "-passout", "pass:", cwd=folder)


class RavenDb:
    """A client of a running server, as its Cluster Admin."""

    def __init__(self, folder, port):
        self.folder, self.port = folder, port
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(folder / "ca.crt")
        context.load_cert_chain(folder / "admin.crt", folder / "admin.key")
        self.connection = http.client.HTTPSConnection("127.0.0.1", port, context=context, timeout=START_SECONDS_MAX)

    def call(self, method, path, body=None, **query):
        target = f"{path}?{urllib.parse.urlencode(query)}"
        try:
            self.connection.request(method, target, json.dumps(body) if isinstance(body, dict) else body)
            response = self.connection.getresponse()
            content = response.read()
        except OSError:
            self.connection.close()
            raise
        if response.status >= 300:
            raise OSError(f"{method} {target}: {response.status} {content[:1000]}")
        return content

    def json(self, method, path, body=None, **query):
        return parse(self.call(method, path, body, **query))

    def create_database(self, name):
        self.call("PUT", "/admin/databases", {"DatabaseName": name}, name=name, replicationFactor=1)

    def export(self, name):
        """Returns a dump with the default options."""
        operation = self.json("GET", f"/databases/{name}/operations/next-operation-id")["Id"]
        return self.call("POST", f"/databases/{name}/smuggler/export", {}, operationId=operation)

    def generate(self, name, clearance, permissions, **others):
        """Lets the server generate a client certificate, and unpacks its files."""
        definition = {"Name": name, "SecurityClearance": clearance, "Permissions": permissions, **others}
        operation = self.json("GET", "/admin/operations/next-operation-id")["Id"]
        package = self.call("POST", "/admin/certificates", definition, operationId=operation)
        zipfile.ZipFile(io.BytesIO(package)).extractall(self.folder)

    def content(self, name):
        def get(path, **query):
            return self.json("GET", f"/databases/{name}/{path}", **query)

        def version(document):
            body = {member: value for member, value in document.items() if member != "@metadata"}
            return document["@metadata"].get("@collection", "").replace("@empty", ""), body

        content = empty_content()
        for document in get("streams/docs")["Results"]:
            metadata = document["@metadata"]
            id = metadata["@id"]
            content["documents"][id] = version(document)
            for it in metadata.get("@attachments", []):
                file = self.call("GET", f"/databases/{name}/attachments", id=id, name=it["Name"])
                content["attachments"][id, it["Name"]] = it["ContentType"], hashlib.sha256(file).hexdigest()
            for it in get("counters", docId=id)["Counters"] if "@counters" in metadata else []:
                content["counters"][id, it["CounterName"]] = it["TotalValue"]
            if "HasRevisions" in metadata.get("@flags", ""):
                content["revisions"][id] = [version(it) for it in get("revisions", id=id)["Results"]]
        for it in get("cmpxchg")["Results"]:
            content["values"][it["Key"]] = it["Value"]["Object"]
        statistics = get("stats")
        counts = len(content["documents"]), sum(map(len, content["revisions"].values()))
        if counts != (statistics["CountOfDocuments"], statistics["CountOfRevisionDocuments"]):
            sys.exit(f"only {counts} documents and revisions were read from the server: {statistics}")
        return content


def create_shop(server):
    """Creates a small database with one item of each kind."""
    def call(method, path, body=None, **query):
        server.call(method, f"/databases/Shop/{path}", body, **query)

    server.create_database("Shop")
    rule = {"Disabled": False, "MinimumRevisionsToKeep": 2}
    call("POST", "admin/revisions/config", {"Collections": {"Orders": rule}})
    for id, total in (("orders/1", 10), ("orders/1", 12.5), ("invoices|", 7)):
        command = {"Type": "PUT", "Id": id, "Document": {"Total": total, "@metadata": {"@collection": "Orders"}}}
        call("POST", "bulk_docs", {"Commands": [command]})
    for id in ("notes/a", "notes/B"):
        call("PUT", "docs", {"@metadata": {"@collection": "Notes"}}, id=id)
        call("PUT", "attachments", b"shared text", id=id, name="a.txt", contentType="text/plain")
    call("PUT", "attachments", b"other text", id="notes/a", name="B.txt", contentType="text/plain")
    increment = {"Type": "Increment", "CounterName": "Views", "Delta": 3}
    call("POST", "counters", {"Documents": [{"DocumentId": "notes/B", "Operations": [increment]}]})
    call("PUT", "cmpxchg", {"Object": {"Owner": "ann"}}, key="locks/billing", index=0)
    index = {"Name": "Totals", "Maps": ["from order in docs.Orders select new { order.Total }"]}
    call("PUT", "admin/indexes", {"Indexes": [index]})


# Rookery


@contextlib.contextmanager
def playground(binary, folder):
    cluster = Rookery(binary, folder)
    arguments = [binary, "dev", "--nodes", "1", "--data", folder / "rookery"]
    with started(arguments, cluster.environment, folder / "rookery.log", lambda: cluster.run("db list")):
        yield cluster


class Rookery:
    """A client of a running playground, as its Cluster Admin."""

    def __init__(self, binary, folder):
        self.binary, self.folder = binary, folder
        self.package = folder / "rookery/admin/admin.zip"
        self.environment = {"PATH": os.environ["PATH"], "ROOKERY_CONFIG": str(folder / "contexts")}

    def run(self, command):
        return run(self.binary, *command.split(), cwd=self.folder, env=self.environment)

    def connect_as(self, name):
        """Returns a client that logs in with the files that RavenDB has generated."""
        certificate, key = ((self.folder / f"{name}.{ending}").read_bytes() for ending in ("crt", "key"))
        return rookery.connect(dataclasses.replace(rookery.Context.load(self.package), certificate=certificate, key=key))

    def content(self, name):
        content, files = empty_content(), {}
        export = io.BytesIO(self.run(f"db export {name} --format rookery"))
        while line := export.readline():
            record = parse(line) if line.strip() else {}
            kind, id, data = record.get("kind"), record.get("id"), export.read(record.get("bytes", 0))
            if kind == "content":
                files[id] = hashlib.sha256(data).hexdigest()
            elif kind == "value":
                content["values"][id] = parse(data)
            elif kind == "document":
                content["documents"][id] = record.get("collection", ""), parse(data)
                for it in record.get("attachments", []):
                    content["attachments"][id, it["name"]] = it["content_type"], files[it["sha256"]]
                for counter, value in record.get("counters", {}).items():
                    content["counters"][id, counter] = value
        with rookery.connect(self.package) as client:
            histories = ((id, history(client, name, id)) for id in content["documents"])
            content["revisions"] = {id: versions for id, versions in histories if versions}
        return content


def history(client, database, id):
    """Returns the versions of a document, newest first."""
    versions = []
    for it in client.database(database).revisions(id):
        revision = client.call(GetRevisionRequest(database=database, id=id, etag=it.etag)).revision
        versions.append((revision.collection, parse(revision.json or "{}")))
    return versions


# Processes


def run(*arguments, **options):
    result = subprocess.run(arguments, stdin=subprocess.DEVNULL, capture_output=True, **options)
    if result.returncode != 0:
        raise OSError(f"{' '.join(map(str, arguments))}: {result.stderr.decode()}")
    return result.stdout


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


@contextlib.contextmanager
def started(arguments, environment, log, probe):
    """Runs a server during the block, which starts when `probe` succeeds."""
    with log.open("wb") as output:
        process = subprocess.Popen(arguments, env=environment, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
    try:
        deadline = time.monotonic() + START_SECONDS_MAX
        while True:
            try:
                probe()
                break
            except OSError as error:
                if process.poll() is not None or time.monotonic() > deadline:
                    sys.exit(f"{arguments[0]} did not start: {error}\n{log.read_text()}")
                time.sleep(0.5)
        yield
    finally:
        process.send_signal(signal.SIGTERM)
        try:
            process.wait(30)
        except subprocess.TimeoutExpired:
            process.kill()


if __name__ == "__main__":
    main()
