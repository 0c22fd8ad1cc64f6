"""Upgrades three nodes one at a time under load, and checks that writes continue and that each is stored once."""

import argparse
import collections
import filecmp
import http.client
import sys
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import urlencode

from nodes import Cluster, Failure, Refused, request, wait_for

DOCUMENTS = "/v1/databases/load/documents"
WRITERS = 4
# The number of writes that each running node must acknowledge after each step.
WRITES_PER_STEP = 50
# The longest time that a write may take with its retries (promise P7 in docs/testing.md).
WRITE_SECONDS_MAX = 10


class Load:
    """Writers that create documents through all nodes in turn, and retry each write until it is acknowledged."""

    def __init__(self, cluster):
        self.nodes = cluster.nodes
        self.lock = threading.Lock()
        self.acknowledged = {}
        self.counts = collections.Counter()
        self.slowest_seconds = 0
        self.stopping = threading.Event()
        self.pool = ThreadPoolExecutor(WRITERS)
        self.writers = [self.pool.submit(self.write_until_stopped) for _ in range(WRITERS)]

    def write_until_stopped(self):
        connections = collections.deque((node, node.connect()) for node in self.nodes)
        while not self.stopping.is_set():
            self.write(connections)

    def write(self, connections):
        key, started = str(uuid.uuid4()), time.monotonic()
        while True:
            connections.rotate()
            node, connection = connections[0]
            try:
                path = f"{DOCUMENTS}/orders?collection=Orders"
                status, response = request(connection, "POST", path, {"key": key}, {"Idempotency-Key": key})
            except (OSError, http.client.HTTPException) as error:
                connection.close()
                status, response = None, error
            seconds = time.monotonic() - started
            if status not in (None, 201, 429, 503, 504) or seconds > WRITE_SECONDS_MAX:
                raise Failure(f"a write got {status} from {node.name} after {seconds:.1f} s: {response}")
            if status == 201:
                break
            time.sleep(0.02)
        with self.lock:
            if self.acknowledged.setdefault(response["id"], key) != key:
                raise Failure(f"two writes were acknowledged with the ID {response['id']}")
            self.counts[node.name] += 1
            self.slowest_seconds = max(self.slowest_seconds, seconds)

    def wait_for_writes(self):
        """Waits until each running node has acknowledged more writes."""
        goals = {node.name: self.counts[node.name] + WRITES_PER_STEP for node in self.nodes if node.process}

        def is_reached():
            for writer in self.writers:
                if writer.done():
                    writer.result()
            for node in self.nodes:
                node.check_running()
            return all(self.counts[name] >= goal for name, goal in goals.items())

        wait_for(f"writes through {', '.join(goals)}", is_reached)

    def stop(self):
        self.stopping.set()
        for writer in self.writers:
            writer.result()


def replace(cluster, load, node, binary):
    """Restarts a node with another binary. It first follows the other nodes, and then leads them."""
    node.stop()
    load.wait_for_writes()
    node.start(binary)
    node.wait_ready()
    wait_for("a healthy cluster", lambda: cluster.run("cluster status"))
    load.wait_for_writes()
    for group in ["cluster", "load"]:
        transfer = f"cluster transfer-leader {node.name} --group {group}"
        wait_for(f"{node.name} to lead {group}", lambda command=transfer: cluster.run(command))
    load.wait_for_writes()
    # Commands of the cluster group must work in a mixed cluster too.
    name = f"user-{uuid.uuid4().hex[:8]}"
    cluster.run(f"cert generate {name} --clearance user --db load:r --out {name}.zip", node)
    for other in cluster.nodes:
        cluster.run(f"doc list load --limit 1 --context-file {name}.zip", other)


def check_refused(cluster, command, node, old_names):
    """Checks that an upgraded node refuses a new feature, and names the nodes that still need the upgrade."""

    def names_old_nodes():
        try:
            cluster.run(command, node)
        except Refused as refused:
            if refused.error.get("reason") != "FEATURE_NOT_READY":
                raise Failure(f"expected FEATURE_NOT_READY, but {refused}") from None
            return refused.error["metadata"]["nodes"] == ", ".join(old_names) and refused.error["message"]
        raise Failure(f"`rookery {command}` succeeded before the upgrade of {', '.join(old_names)}")

    print(f"  {node.name} refuses the new feature: {wait_for('the names of the old nodes', names_old_nodes)}")


def have_same_state(cluster):
    states = {(row["group"], row["applied_index"], row["state_hash"]) for row in cluster.run("cluster status")}
    return len(states) == len({group for group, _, _ in states})


def check_documents(node, acknowledged):
    """Checks that the node's own replica has exactly the acknowledged writes."""
    connection, stored, token = node.connect(), {}, ""
    while True:
        query = urlencode({"stale_ok": "true", "page_size": 1000, "page_token": token})
        status, page = request(connection, "GET", f"{DOCUMENTS}?{query}")
        if status != 200:
            raise Failure(f"cannot list the documents of {node.name}: {page}")
        stored |= {document["id"]: document["json"]["key"] for document in page["documents"]}
        if not (token := page.get("next_page_token")):
            break
    lost = sorted(name for name, key in acknowledged.items() if stored.get(name) != key)
    extra = sorted(stored.keys() - acknowledged.keys())
    if lost or extra:
        raise Failure(f"{node.name} lacks {len(lost)} writes {lost[:5]}, and has {len(extra)} too many {extra[:5]}")


def upgrade(cluster, load, old, new, new_feature):
    n1, n2, n3 = cluster.nodes
    binaries = dict.fromkeys(cluster.nodes, old)
    # The first node is also rolled back once.
    for node, binary, verb in [(n1, new, "upgrading"), (n1, old, "rolling back")] + [
        (node, new, "upgrading") for node in (n1, n2, n3)
    ]:
        print(f"{verb} {node.name} after {len(load.acknowledged)} writes", flush=True)
        replace(cluster, load, node, binary)
        binaries[node] = binary
        old_names = [it.name for it in cluster.nodes if binaries[it] is old]
        if new_feature and binary is new and old_names:
            cluster.binary = new
            check_refused(cluster, new_feature, node, old_names)
            cluster.binary = old
    cluster.binary = new
    if new_feature:
        wait_for("the new feature", lambda: cluster.run(new_feature) is not None)
        print("  the new feature works")
        load.wait_for_writes()


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", type=lambda path: Path(path).resolve(), help="the binary before the upgrade")
    parser.add_argument("new", type=lambda path: Path(path).resolve(), help="the binary after the upgrade")
    parser.add_argument(
        "--new-feature",
        metavar="COMMAND",
        help="a command that needs a new command version, without `rookery`; it may use the database `load`",
    )
    arguments = parser.parse_args()
    if filecmp.cmp(arguments.old, arguments.new, shallow=False):
        print("warning: both binaries are identical, so this run tests only restarts", file=sys.stderr)
    with Cluster(arguments.old, ["n1", "n2", "n3"]) as cluster:
        cluster.init()
        for node in cluster.nodes:
            node.start()
        for node in cluster.nodes:
            node.wait_ready()
        cluster.run("db create load --replicas 3")
        cluster.run("index put load Orders/ByKey --collection Orders --field key")
        load = Load(cluster)
        try:
            load.wait_for_writes()
            upgrade(cluster, load, arguments.old, arguments.new, arguments.new_feature)
        finally:
            load.stop()
        wait_for("equal states on all nodes", lambda: have_same_state(cluster))
        for node in cluster.nodes:
            check_documents(node, load.acknowledged)
        for node in cluster.nodes:
            node.stop()
    print(f"each node has all {len(load.acknowledged)} writes once; the slowest took {load.slowest_seconds:.1f} s")


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        sys.exit(f"error: {failure}")
