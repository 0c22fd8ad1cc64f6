"""Puts and gets of 256 bytes on Rookery and on etcd. The load comes from `compare-load`."""

import json
import subprocess

import certificates
import processes
from report import Row

CLIENTS = (1, 64, 256)
WORKLOADS = {"put": "put", "get": "get", "mixed": "5 % puts"}


class Etcd:
    """Three members with TLS, client certificates and authorization."""

    name = "etcd"

    def __init__(self, folder):
        self.folder, self.running = folder, []
        self.certificate = self.key = folder / "client.pem"

    def start(self):
        self.folder.mkdir()
        certificates.write(self.folder, member="CN=server", client="CN=root")
        ports = processes.free_ports(6)
        urls = [f"https://127.0.0.1:{port}" for port in ports]
        members = ",".join(f"e{number}={url}" for number, url in enumerate(urls[3:]))
        for number, (client, peer) in enumerate(zip(urls, urls[3:])):
            command = (
                f"etcd --name e{number} --data-dir e{number} --initial-cluster {members} "
                f"--listen-client-urls {client} --advertise-client-urls {client} "
                f"--listen-peer-urls {peer} --initial-advertise-peer-urls {peer} "
                "--cert-file member.pem --key-file member.pem --trusted-ca-file ca.pem --client-cert-auth "
                "--peer-cert-file member.pem --peer-key-file member.pem --peer-trusted-ca-file ca.pem "
                "--peer-client-cert-auth --quota-backend-bytes 8000000000"
            )
            with (self.folder / f"e{number}.log").open("w") as log:
                self.running.append(subprocess.Popen(command.split(), cwd=self.folder, stdout=log, stderr=log))
        self.pids = [process.pid for process in self.running]
        self.nodes = [(port, self.folder / "member.pem") for port in ports[:3]]

        def control(arguments, check=True):
            command = f"etcdctl --endpoints {urls[0]} --cacert ca.pem --cert client.pem --key client.pem {arguments}"
            return subprocess.run(command.split(), cwd=self.folder, capture_output=True, check=check)

        processes.wait_for("etcd", lambda: control("endpoint health --cluster", check=False).returncode == 0)
        for arguments in ("user add root --no-password", "role add root", "user grant-role root root", "auth enable"):
            control(arguments)

    def stop(self):
        for process in self.running:  # The data is thrown away.
            process.kill()
        processes.stop(self.running)

    def version(self):
        return "etcd " + subprocess.check_output(["etcd", "--version"], text=True).split()[2]


def load(options, system, protocol, *arguments):
    """Runs the load generator, and returns its figures."""
    nodes = [f"--node=127.0.0.1:{port}={certificate}" for port, certificate in system.nodes]
    identity = ["--certificate", system.certificate, "--key", system.key]
    return json.loads(subprocess.check_output([options.load, protocol, *nodes, *identity, *arguments]))


def compare(systems, options, report):
    rows = {(workload, clients): Row("etcd", title, clients, is_paired=True)
            for workload, title in WORKLOADS.items() for clients in CLIENTS}
    rows = {key: row for key, row in rows.items() if report.wants(row)}
    for system in systems:
        report.note(system.version())
        load(options, system, system.name.lower(), "--preload", "--workload=get", "--clients=1", "--seconds=0.1")
    for _ in range(options.rounds):
        for (workload, clients), row in rows.items():
            for system in systems:
                cpu = processes.cpu_seconds(system.pids)
                sample = load(options, system, system.name.lower(), f"--workload={workload}", f"--clients={clients}",
                              f"--seconds={options.seconds or 5}")
                sample["cpu_us"] = (processes.cpu_seconds(system.pids) - cpu) / sample["calls"] * 1e6
                if sample["errors"]:
                    report.note(f"{row.name}: {sample['errors']} calls to {system.name} failed: {sample['error']}")
                report.add(row, system, sample)
