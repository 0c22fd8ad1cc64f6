"""Checks that a binary reads the samples of released versions: check_samples.py BINARY folder|backups.

A sample has the commands that were run on it when it was written, and their output. Later versions may add fields to
that output, but must not change any.
"""

import contextlib
import glob
import json
import shutil
import subprocess
import sys
import time
from pathlib import Path

from nodes import Cluster, Failure, Refused, totp

SAMPLES = Path(__file__).resolve().parent / "samples"


@contextlib.contextmanager
def unpacked(binary, sample, unix_seconds):
    """Unpacks a sample. Its processes see the given time, so that no certificate or record has expired."""
    libraries = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
    if not libraries:
        raise Failure("this check needs libfaketime (Debian: libfaketime)")
    with Cluster(binary, ["n1"]) as cluster:
        subprocess.run(["tar", "--no-same-owner", "-xzf", sample / "files.tar.gz", "-C", cluster.folder], check=True)
        cluster.clock_offset = round(unix_seconds - time.time())
        cluster.environment |= {
            "LD_PRELOAD": libraries[0],
            "FAKETIME": f"{cluster.clock_offset:+}",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
            "FAKETIME_DISABLE_SHM": "1",
            "NO_FAKE_STAT": "1",
        }
        yield cluster


def start_from_folder(cluster):
    """Starts the node of a sample."""
    cluster.run("recover verify-store --data n1/data --master-key n1/master.key")
    cluster.nodes[0].start()
    cluster.nodes[0].wait_ready()


def start_from_backup(cluster):
    """Starts a new cluster from the cluster backup of a sample, with its folder of database backups."""
    node = cluster.nodes[0]
    shutil.rmtree(node.folder)
    cluster.init("--from-cluster-backup cluster.backup --key-file backup.key --ca ca --admin rescue --out rebuilt")
    (cluster.folder / "rebuilt/n1").rename(node.folder)
    with (node.folder / "rookery.toml").open("a") as configuration:
        configuration.write('\n[tasks.folders.backups]\npath = "../backups"\n')
    node.start()
    node.wait_ready()


PARTS = {"folder": start_from_folder, "backups": start_from_backup}


def output_of(cluster, command):
    """Returns the rows that a command prints, and the reason of its error. Its input is a second factor's code."""
    code = totp((cluster.folder / "totp.txt").read_text(), time.time() + cluster.clock_offset)
    try:
        return cluster.run(command, stdin=code)
    except Refused as refused:
        if not refused.error:
            raise
        return {"refused": refused.error["reason"], "rows": refused.rows}


def matches(expected, actual):
    """Returns whether two values are equal, except that objects in `actual` may have more members."""
    if isinstance(expected, dict) and isinstance(actual, dict):
        return all(name in actual and matches(value, actual[name]) for name, value in expected.items())
    if isinstance(expected, list) and isinstance(actual, list):
        return len(expected) == len(actual) and all(map(matches, expected, actual))
    return expected == actual


def check(binary, sample, part):
    expected = json.loads((sample / "expected.json").read_text())
    with unpacked(binary, sample, expected["unix_seconds"]) as cluster:
        PARTS[part](cluster)
        differences = []
        for command, output in expected[part]:
            actual = output_of(cluster, command)
            if not matches(output, actual):
                differences.append(f"rookery {command}\n  before {json.dumps(output)}\n  now    {json.dumps(actual)}")
        if differences:
            raise Failure(f"the sample {sample.name} is read differently:\n" + "\n".join(differences))
        cluster.nodes[0].stop()
    print(f"{sample.name}, {part}: {len(expected[part])} commands print what is expected")


def main(binary, part):
    samples = sorted(SAMPLES.iterdir())
    if not samples:
        raise Failure(f"{SAMPLES} is empty")
    for sample in samples:
        check(binary, sample, part)


if __name__ == "__main__":
    try:
        main(*sys.argv[1:])
    except Failure as failure:
        sys.exit(f"error: {failure}")
