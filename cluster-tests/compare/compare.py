"""Compares three Rookery nodes with three members of etcd or MongoDB on this machine. See docs/performance.md."""

import argparse
import contextlib
import signal
import sys
import tempfile
from pathlib import Path

import with_etcd
import with_grpc
import with_mongodb
from mongo_cluster import Mongo
from report import Report
from rookery_cluster import Rookery


def parse_options():
    parser = argparse.ArgumentParser(prog="./dev compare", description=__doc__)
    parser.add_argument("peer", nargs="?", choices=("etcd", "mongodb", "http"),
                        help="http compares the HTTP API with gRPC; default: etcd and mongodb")
    parser.add_argument("--rounds", type=int, default=5, help="default: 5")
    parser.add_argument("--only", default="", metavar="REGEX", help="measure only the rows whose name matches")
    parser.add_argument("--seconds", type=float, help="length of one round of calls; default: 5 (etcd), 3 (MongoDB)")
    parser.add_argument("--documents", type=int, default=90_000, help="orders for MongoDB; default: 90000")
    parser.add_argument("--out", type=Path, required=True, metavar="FOLDER", help="where to write the results")
    for program in ("--rookery", "--load", "--mongod"):  # Set by ./dev.
        parser.add_argument(program, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not 1 <= options.rounds <= options.documents // with_mongodb.BATCH_DOCUMENTS:
        parser.error("--rounds must be at least 1, and --documents at least 1000 for each round")
    return options


def compare(peer, options, report):
    """Starts new clusters, compares them and stops them."""
    with contextlib.ExitStack() as cleanup:
        folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="rookery-compare-"))).resolve()
        systems = [Rookery(options.rookery, folder / "rookery")]
        if peer != "http":
            systems.append(with_etcd.Etcd(folder / peer) if peer == "etcd" else Mongo(options.mongod, folder / peer))
        for system in systems:
            cleanup.callback(system.stop)
            system.start()
        {"etcd": with_etcd, "mongodb": with_mongodb, "http": with_grpc}[peer].compare(systems, options, report)


def main():
    options = parse_options()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # Stops the servers too.
    report = Report(options.out, options.only)
    try:
        for peer in [options.peer] if options.peer else ["etcd", "mongodb"]:
            compare(peer, options, report)
    finally:
        report.write()


if __name__ == "__main__":
    main()
