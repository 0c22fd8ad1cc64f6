"""Gets of 256 bytes through the HTTP API and through gRPC, on one cluster. The load comes from `compare-load`."""

from types import SimpleNamespace

import processes
from report import Row
from with_etcd import CLIENTS, load

PROTOCOLS = {"rookery-http": SimpleNamespace(name="Rookery"), "rookery": SimpleNamespace(name="gRPC")}


def compare(systems, options, report):
    (rookery,) = systems
    rows = {clients: Row("gRPC", "get over HTTP", clients, is_paired=True) for clients in CLIENTS}
    rows = {clients: row for clients, row in rows.items() if report.wants(row)}
    report.note(rookery.version())
    load(options, rookery, "rookery", "--preload", "--workload=get", "--clients=1", "--seconds=0.1")
    for _ in range(options.rounds):
        for clients, row in rows.items():
            for protocol, side in PROTOCOLS.items():
                cpu = processes.cpu_seconds(rookery.pids)
                sample = load(options, rookery, protocol, "--workload=get", f"--clients={clients}",
                              f"--seconds={options.seconds or 5}")
                sample["cpu_us"] = (processes.cpu_seconds(rookery.pids) - cpu) / sample["calls"] * 1e6
                if sample["errors"]:
                    report.note(f"{row.name}: {sample['errors']} calls of {protocol} failed: {sample['error']}")
                report.add(row, side, sample)
