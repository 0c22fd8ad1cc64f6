"""Writes the sample of a version with its binary: write_sample.py BINARY VERSION.

A sample has a data folder, backups, the keys for both, and the expected output of commands. Its keys protect nothing
else. node/rookery/tests/samples.rs fails if a kind of record is in no sample.
"""

import base64
import json
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from check_samples import PARTS, SAMPLES, check, output_of, unpacked
from nodes import Cluster, Failure, call, totp, wait_for

BYTES_MAX = 1_000_000
FILES = "n1 ca admin/admin.zip alice.zip revoked.zip totp.txt backups backup.key cluster.backup".split()
CONFIGURATION = f"""
[authorization]
last_used_interval_ms = 1000
well_known_admins = ["{"5a" * 32}"]

[tasks.folders.backups]
path = "../backups"
"""
REPEATED_WRITE = (
    """doc put shop orders/ '{"Total":7}' --collection Orders --request-id 0b5fe7b3-6d3c-4f6e-9c1c-8a7c0d2f5b31"""
)
SOURCE = "5e" * 16

# Each command comes with a text that its output must contain, so that an empty result is never recorded. The
# names after it are fields that differ between two runs.
DATABASE_READS = [
    ("doc get shop orders/1", '"12.50"'),
    ("doc list shop", "invoice.txt"),
    ("doc list shop --collection Customers", "customers/1"),
    ("doc revisions shop orders/1", '"current": false'),
    ("doc query shop 'from Orders where Country = \"Peru\"'", "Paid"),
    ("doc query shop 'from Orders group by Country select Country, count(), sum(Total)'", "Peru"),
    ("revisions deleted shop", "orders/2"),
    ("revisions show shop", '"versions": 5'),
    ("expiration show shop", "Sessions"),
    ("db settings shop", "30d"),
    ("db stats shop --collections", "Orders"),
    ("index list shop", "Orders/Totals"),
    ("value list shop", "locks/report"),
    ("value get shop locks/report", "worker-1"),
    ("counter get shop orders/1", "views"),
    ("subscription list shop", "billing"),
    ("conflict list shop", "customers/1"),
    ("conflict show shop customers/1", "Grace"),
    ("conflict rule shop", "manual", "source"),
    (f"conflict accept-source shop {SOURCE} alice", "thumbprints"),
    ("attachment get shop orders/1 invoice.txt --out invoice.copy", "sha256"),
    ("connstr list shop", "reporting"),
    ("task list shop", "nightly"),
    ("doc reserve-ids shop invoices/", "101"),
    ("""doc put shop customers/3 '{"Name":"Linus"}' --collection Customers""", "UNIQUE"),
]
CLUSTER_READS = [
    ("cert list --clearance user", "alice"),
    ("cert show alice", "shop"),
    ("db list --context-file revoked.zip", "CERTIFICATE_"),
    ("cert policy show", "same-key"),
    ("cert server ca list", "subject"),
    ("cluster outbound list", "localhost"),
    ("client-config show", "round-robin"),
    ("licence status", "Example Ltd"),
    ("db list --lost", "lost"),
    ("task list", "everything"),
]
COMMANDS = {
    "folder": [
        ("audit list --oldest-first --limit 12", "create-database"),
        ("audit verify", '"intact": true', "last_sequence", "sealed_sequence", "records", "checkpoints", "head_hash"),
        ("cert list-well-known", "5a5a"),
        ("cert server show", "n1"),
        ("cert server status", "n1"),
        ("cert server acme status", "failed"),
        ("cluster nodes", "n1", "client_address", "peer_address"),
        ("cluster join-token list", "expires"),
        ("cluster observer log", "shop"),
        ("cluster election-timeout show", "1000"),
        ("db list", "paused"),
        ("db list --deleted", "deleted"),
        ("backup restores", "shop"),
        ("doc watch shop --from-start --until-current", "orders/2"),
        ("operation list shop", "patch"),
        ("task show shop orders", "loadTo"),
        ("task failures shop orders", "no country"),
        *CLUSTER_READS,
        *DATABASE_READS,
        (REPEATED_WRITE, "orders/3"),
        # These two need the secrets that are sealed with the cluster secret.
        ("second-factor login --code-stdin --no-limits --context-file alice.zip", '"logged_in": true', "expires"),
        ("backup now shop --schedule nightly", '"sequence": 2', "time", "bytes"),
        ("db enable paused", "paused", "revision"),
        ("doc list paused", "notes/1"),
    ],
    "backups": [
        *CLUSTER_READS,
        ("second-factor login --code-stdin --context-file alice.zip", "SECOND_FACTOR_LOST"),
        (
            "backup restore --from folder:backups --database shop --key-file backup.key",
            "done",
            "id",
            "started",
            "ended",
        ),
        *DATABASE_READS,
    ],
}
# A restore assigns new positions in the log.
VARYING_IN_PART = {"folder": [], "backups": ["etag", "cursor", "revision"]}


def run_all(cluster, commands):
    for command in map(str.strip, commands.strip().splitlines()):
        cluster.run(command)


def form_and_recover(cluster):
    """Forms a cluster of two nodes and recovers it from the first. That leaves a lost database and gaps in the logs."""
    first, second = cluster.nodes
    cluster.init()
    (cluster.folder / "backups").mkdir(mode=0o700)
    for node in cluster.nodes:
        path = node.folder / "rookery.toml"
        path.write_text(path.read_text().replace("[tls]\n", '[tls]\nacme_names = ["localhost"]\n') + CONFIGURATION)
        node.start()
    for node in cluster.nodes:
        node.wait_ready()
    run_all(
        cluster,
        """
        db create shop --nodes n1 --size-max 1GiB
        db create lost --nodes n2
        db group add shop n2
        """,
    )
    second.kill()
    first.stop()
    cluster.run("recover new-cluster --data n1/data --master-key n1/master.key")
    first.start()
    first.wait_ready()


def write_certificates(cluster):
    run_all(
        cluster,
        """
        cert generate alice --clearance user --db shop:rw --out alice.zip
        cert generate revoked --clearance user --out revoked.zip
        cert delete revoked
        cert policy set --renewal same-key-same-issuer
        init --name n1 --client localhost:1 --peer localhost:2 --ca ca --out renewed
        cert server replace --cert renewed/n1/node.crt --key renewed/n1/node.key
        """,
    )
    wait_for("the new server certificate", lambda: len(cluster.run("cert server show")) == 1)
    secret = cluster.run("second-factor enrol --context-file alice.zip")[0]["secret"]
    (cluster.folder / "totp.txt").write_text(secret)
    cluster.run(f"second-factor confirm {totp(secret, time.time())} --context-file alice.zip")
    # No authority listens on this port, so the node records a failed order.
    cluster.run("cert server acme set https://localhost:1/directory --challenge tls-alpn-01 --agree-to-terms")
    wait_for("a failed order", lambda: refuses(cluster, "cert server acme status"))


def refuses(cluster, command):
    try:
        cluster.run(command)
    except Failure:
        return True
    return False


def write_settings(cluster):
    run_all(
        cluster,
        """
        cluster join-token create
        cluster outbound allow localhost:* --internal
        cluster observer suspend
        cluster election-timeout set 1s 2s
        client-config set --read-balance round-robin
        licence activate --holder 'Example Ltd' --number 4711 --valid-until 2099-12-31
        db create deleted
        db delete deleted --keep 7d
        """,
    )


def write_documents(cluster):
    (cluster.folder / "invoice.txt").write_text("Thank you for your order.\n")
    run_all(
        cluster,
        """
        db settings shop --tombstones-kept 30d
        revisions set shop --versions 5
        expiration set shop --collection Sessions=30d
        conflict rule shop manual
        index put shop Orders/ByCountry --collection Orders --field Country
        index put shop Orders/Totals --collection Orders --group-by Country --sum Total
        index put shop Customers/ByName --collection Customers --field Name --unique
        doc put shop orders/ '{"Country":"Peru","Total":12.50}' --collection Orders
        doc put shop orders/ '{"Country":"Chile","Total":3}' --collection Orders
        doc put shop customers/1 '{"Name":"Ada"}' --collection Customers
        doc put shop customers/2 '{"Name":"Linus"}' --collection Customers
        doc put shop sessions/1 '{"User":"héron"}' --collection Sessions
        doc reserve-ids shop invoices/ --count 100
        attachment put shop orders/1 invoice.txt --content-type text/plain
        counter add shop orders/1 views 3
        value put shop locks/report '"worker-1"' --expires 30d
        subscription create shop billing 'from Orders where Total > 10' --from start
        """,
    )
    cluster.run(REPEATED_WRITE)
    version = {
        "id": "customers/1",
        "collection": "Customers",
        "json": base64.b64encode(b'{"Name":"Grace"}').decode(),
        "modifiedUnixMs": 1_000_000,
        "vector": [{"source": SOURCE, "index": 1}],
    }
    merge = {"database": "shop", "versions": [version]}
    call(cluster.nodes[0].connect(), "document.v1.ConflictService/MergeDocuments", merge)


def write_tasks(cluster):
    """Runs an ETL task until a document has failed."""
    script = "if (!this.Country) throw new Error('no country'); loadTo('Orders', this);"
    (cluster.folder / "orders.js").write_text(script)
    reports = f"localhost:{cluster.nodes[0].client}/reports"
    run_all(
        cluster,
        f"""
        db create reports
        connstr put shop reporting --cluster {reports} --ca ca/ca.crt --purpose etl --out etl.pem
        cert upload etl.pem --name etl --clearance user --db reports:rw
        task put etl shop orders --to reporting --collection Orders --script orders.js
        """,
    )
    wait_for("a failed document", lambda: cluster.run("task failures shop orders"))
    cluster.run("task disable shop orders")


def write_backups(cluster):
    """Writes a full backup, an incremental one, and that of the cluster."""
    (cluster.folder / "patch.json").write_text('{"Paid":true}')
    rarely = "--full '0 0 29 2 *' --to folder:backups --key-file backup.key"
    run_all(
        cluster,
        f"""
        backup key --out backup.key
        backup schedule shop --name nightly {rarely}
        backup schedule --all-databases --name everything {rarely}
        backup now shop --schedule nightly
        doc delete shop orders/2
        doc patch shop --where 'from Orders where Total > 10' --file patch.json
        backup now shop --schedule nightly
        backup verify --from folder:backups --database shop --key-file backup.key
        backup cluster --out cluster.backup --key-file backup.key
        """,
    )


def write_index_removal(cluster):
    """Disables a database just after deleting its index, before the leader removes the entries."""
    run_all(
        cluster,
        """
        db create paused
        doc put paused notes/1 '{"Text":"tea"}' --collection Notes
        """,
    )
    connection = cluster.nodes[0].connect()
    for _ in range(10):
        cluster.run("index put paused Notes/ByText --collection Notes --text Text")
        deleted = call(connection, "index.v1.IndexService/DeleteIndex", {"database": "paused", "name": "Notes/ByText"})
        call(connection, "database.v1.DatabaseService/DisableDatabase", {"name": "paused"})
        last = [row["last_log_index"] for row in cluster.run("cluster status") if row["group"] == "paused"]
        if last == [int(deleted["position"]["index"])]:
            return
        cluster.run("db enable paused")
    raise Failure("the leader always removed the index before its database was disabled")


def write_files(binary, archive):
    with Cluster(binary, ["n1", "n2"]) as cluster:
        form_and_recover(cluster)
        for write in [write_certificates, write_settings, write_documents, write_tasks, write_backups]:
            write(cluster)
        # The first stop leaves table files, and the crash leaves a write-ahead log.
        node = cluster.nodes[0]
        node.stop()
        node.start()
        node.wait_ready()
        write_index_removal(cluster)
        wait_for("a checkpoint of the audit log", lambda: cluster.run("audit verify")[0]["checkpoints"])
        node.kill()
        options = ["--owner=0", "--group=0", "--exclude=n1/data/reserve", "--exclude=n1/data/admin.sock"]
        subprocess.run(["tar", *options, "-czf", archive, "-C", cluster.folder, *FILES], check=True)
    if archive.stat().st_size > BYTES_MAX:
        raise Failure(
            f"the sample has {archive.stat().st_size} bytes, but at most {BYTES_MAX} belong in the repository"
        )


def without(names, value):
    if isinstance(value, dict):
        return {name: without(names, member) for name, member in value.items() if name not in names}
    return [without(names, item) for item in value] if isinstance(value, list) else value


def record(binary, sample, unix_seconds, part):
    """Returns the commands of a part with their output."""
    steps, problems = [], []
    with unpacked(binary, sample, unix_seconds) as cluster:
        PARTS[part](cluster)
        for command, text, *varying in COMMANDS[part]:
            output = without(varying + VARYING_IN_PART[part], output_of(cluster, command))
            if text not in json.dumps(output):
                problems.append(f"the output of `rookery {command}` lacks {text}: {json.dumps(output)}")
            steps.append([command, output])
    if problems:
        raise Failure("\n".join(problems))
    return steps


def main(binary, version):
    with tempfile.TemporaryDirectory() as folder:
        sample = Path(folder, version)
        sample.mkdir()
        write_files(binary, sample / "files.tar.gz")
        # A minute later, the code of the second factor is a new one.
        expected = {"unix_seconds": int(time.time()) + 60}
        for part in PARTS:
            expected[part] = record(binary, sample, expected["unix_seconds"], part)
        (sample / "expected.json").write_text(json.dumps(expected, indent=1) + "\n")
        for part in PARTS:
            check(binary, sample, part)
        shutil.copytree(sample, SAMPLES / version, dirs_exist_ok=True)
    print(f"wrote {SAMPLES / version}")


if __name__ == "__main__":
    try:
        main(*sys.argv[1:])
    except Failure as failure:
        sys.exit(f"error: {failure}")
