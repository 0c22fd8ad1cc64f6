"""Runs nodes and commands of a given binary. Uses only the standard library."""

import base64
import contextlib
import fcntl
import hmac
import http.client
import json
import os
import random
import shlex
import socket
import ssl
import subprocess
import tempfile
import time
from pathlib import Path

WAIT_SECONDS = 120


class Failure(Exception):
    """A check that failed."""


class Refused(Failure):
    """A command that exited with an error."""

    def __init__(self, command, rows, stderr):
        super().__init__(f"`rookery {command}` failed: {stderr.strip()}")
        self.rows = rows
        errors = [json.loads(line)["error"] for line in stderr.splitlines() if line.startswith('{"error"')]
        self.error = errors[-1] if errors else {}


def wait_for(what, check):
    """Returns the first true result of `check`. A refused command counts as false."""
    deadline, last = time.monotonic() + WAIT_SECONDS, None
    while time.monotonic() < deadline:
        try:
            if last := check():
                return last
        except Refused as error:
            last = error
        time.sleep(0.1)
    raise Failure(f"timed out waiting for {what}; last result: {last}")


def totp(secret, unix_seconds):
    """Returns the code of an authenticator app (RFC 6238)."""
    digest = hmac.digest(base64.b32decode(secret), int(unix_seconds // 30).to_bytes(8, "big"), "sha1")
    number = int.from_bytes(digest[digest[-1] % 16 :][:4], "big") & 0x7FFFFFFF
    return f"{number % 1_000_000:06}"


def reserve_ports(stack):
    """Returns free ports from a block that stays locked, in the same way as cluster-tests/src/ports.rs."""
    folder = Path(tempfile.gettempdir(), f"rookery-test-ports-{os.getuid()}")
    folder.mkdir(exist_ok=True)
    for block in random.sample(range(400), 400):
        with contextlib.suppress(BlockingIOError):
            fcntl.flock(stack.enter_context((folder / str(block)).open("w")), fcntl.LOCK_EX | fcntl.LOCK_NB)
            return filter(is_free, range(12_000 + block * 40, 12_040 + block * 40))
    raise Failure("all blocks of test ports are in use")


def is_free(port):
    try:
        socket.create_server(("127.0.0.1", port)).close()
    except OSError:
        return False
    return True


class Cluster(contextlib.ExitStack):
    """Nodes in a temporary folder. At the end of its `with` block, kills them and deletes the folder."""

    def __init__(self, binary, names):
        super().__init__()
        self.binary = Path(binary).resolve()
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="rookery-upgrade-")))
        # The difference between the wall clock of the processes and the real one, in seconds.
        self.clock_offset = 0
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("ROOKERY_")}
        self.environment["ROOKERY_CONFIG"] = str(self.folder / "contexts")
        ports = reserve_ports(self)
        self.nodes = [Node(self, name, ports) for name in names]

    def __exit__(self, kind, error, traceback):
        for node in self.nodes:
            node.kill()
            if error and node.log.exists():
                print(f"--- end of the log of {node.name}", *node.log.read_text().splitlines()[-20:], sep="\n")
        return super().__exit__(kind, error, traceback)

    def init(self, options="--out ."):
        """Creates the keys and the configuration of the nodes."""
        nodes = ",".join(f"{it.name}=localhost:{it.client}:{it.peer}:{it.ops}" for it in self.nodes)
        self.run(f"init --nodes {nodes} {options}")

    def run(self, command, node=None, stdin=""):
        """Runs a command on a node, by default the first, and returns the JSON values of its output."""
        arguments = shlex.split(command)
        if "--context-file" not in arguments:
            arguments += ["--context-file", "admin/admin.zip"]
        arguments += ["--address", f"localhost:{(node or self.nodes[0]).client}", "--output", "jsonl", "--yes"]
        result = subprocess.run(
            [self.binary, *arguments],
            cwd=self.folder,
            env=self.environment,
            input=stdin,
            capture_output=True,
            text=True,
            timeout=WAIT_SECONDS,
        )
        # Numbers with a fraction keep their digits, because documents must keep their bytes.
        rows = [json.loads(line, parse_float=str) for line in result.stdout.splitlines()]
        if result.returncode != 0:
            raise Refused(command, rows, result.stderr)
        return rows


class Node:
    """A node whose files are in the subfolder with its name."""

    def __init__(self, cluster, name, ports):
        self.cluster, self.name, self.process = cluster, name, None
        self.client, self.peer, self.ops = next(ports), next(ports), next(ports)
        self.folder = cluster.folder / name
        self.log = cluster.folder / f"{name}.log"

    def start(self, binary=None):
        """Starts the node on its own ports, whatever its configuration says."""
        command = [binary or self.cluster.binary, "start", "--config", self.folder / "rookery.toml"]
        for kind, port in [("client", self.client), ("peer", self.peer)]:
            command += ["--set", f"listen.{kind}=127.0.0.1:{port}", "--set", f"advertise.{kind}=localhost:{port}"]
        command += ["--set", f"listen.ops=127.0.0.1:{self.ops}", "--set", "storage.reserve_mib=16"]
        with self.log.open("a") as log:
            self.process = subprocess.Popen(
                command, env=self.cluster.environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def wait_ready(self):
        wait_for(f"{self.name} to be ready", self.is_ready)

    def is_ready(self):
        self.check_running()
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.ops, timeout=5)) as connection:
            try:
                connection.request("GET", "/readyz")
                return connection.getresponse().status == 200
            except OSError:
                return False

    def check_running(self):
        if self.process and self.process.poll() is not None:
            raise Failure(f"{self.name} has exited with code {self.process.returncode}")

    def stop(self):
        self.check_running()
        self.process.terminate()
        code, self.process = self.process.wait(WAIT_SECONDS), None
        if code != 0:
            raise Failure(f"{self.name} has stopped with code {code}")

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait()
            self.process = None

    def connect(self):
        """Returns a connection to the HTTP API with the certificate of the first administrator."""
        admin = self.cluster.folder / "admin"
        context = ssl.create_default_context(cafile=admin / "ca.crt")
        context.load_cert_chain(admin / "admin.crt", admin / "admin.key")
        return http.client.HTTPSConnection("localhost", self.client, context=context, timeout=40)


def request(connection, method, path, body=None, headers=None):
    """Returns the status and the JSON of the response."""
    headers = {"Content-Type": "application/json", **(headers or {})}
    connection.request(method, path, None if body is None else json.dumps(body), headers)
    response = connection.getresponse()
    return response.status, json.loads(response.read())


def call(connection, rpc, message):
    """Calls an RPC that must succeed."""
    status, response = request(connection, "POST", f"/v1/rpc/rookery.{rpc}", message)
    if status != 200:
        raise Failure(f"{rpc} failed: {response}")
    return response
