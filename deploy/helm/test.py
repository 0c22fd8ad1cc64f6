"""Lints the Helm chart, and follows docs/kubernetes.md with containers in place of pods. Usage: test.py HELM IMAGE"""

import hashlib
import json
import os
import re
import shutil
import ssl
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import yaml
from pods import Pod, find, run

HELM, IMAGE = sys.argv[1:]
CHART = Path(__file__).resolve().parent / "rookery"
GUIDE = (CHART.parents[2] / "docs/kubernetes.md").read_text()
NETWORK = f"rookery-helm-{os.getpid()}"
FORMATION = "--set-file=formation=pki/rookery-0/cluster.toml"

# Runs `rookery` from the image. In the network of a pod, localhost is the same as with `kubectl port-forward`.
SHELL = f"""set -euo pipefail
domain=rookery-nodes.db.svc.cluster.local
rookery() {{
  docker run --rm --no-healthcheck --network "$network" --user 0 --volume "$PWD:/home" --workdir /home \
    --env HOME=/home --env ROOKERY_ADDRESS {IMAGE} "$@"
}}
"""

secrets = {}
pods = []


def main():
    for step in [
        check_chart,
        install,
        kill_a_container,
        lose_the_quorum,
        rotate_master_keys,
        replace_a_node,
        switch_to_cert_manager,
        renew_certificates,
        add_a_node,
    ]:
        print("==", step.__name__.replace("_", " "), flush=True)
        step()
    print("== all checks passed")


def check_chart():
    shell(example("rookery init --out pki"), network="none")
    repository, tag = IMAGE.rsplit(":", 1)
    add_values(yaml.safe_load(example("storage:")) | {"image": {"repository": repository, "tag": tag}})
    optional = yaml.safe_load(example("certManager:")) | yaml.safe_load(example("podMonitor:"))
    Path("optional.yaml").write_text(yaml.safe_dump(optional))
    for options in [[], ["--values=optional.yaml"]]:
        run(HELM, "lint", "--strict", CHART, *options)
    for options, reason in [
        (["--set=replica=3"], "replica"),
        (["--set=replicas=0"], "replicas"),
        ([FORMATION, "--set=replicas=4"], "formation lists 3 nodes"),
        ([FORMATION, "--namespace=other"], "another release, namespace or domain"),
        ([FORMATION, "--values=optional.yaml"], "Install without certManager.enabled"),
        (["--set=certManager.enabled=true"], "has no issuer"),
        (["--set=podMonitor.enabled=true"], "blocks the metrics"),
    ]:
        result = subprocess.run(template(*options), capture_output=True, text=True)
        assert result.returncode != 0 and reason in result.stderr, f"{options}: {result.stderr}"
    for options, expected in [
        ([], [[7443, 7444], [7443]]),
        (["--set-json=networkPolicy.clients=[]"], [[7443, 7444]]),
        (["--values=optional.yaml"], [[7443, 7444], [7443], [7445]]),
    ]:
        rules = find(render(*options), "NetworkPolicy", "rookery")["spec"]["ingress"]
        assert [[it["port"] for it in rule["ports"]] for rule in rules] == expected, rules
        assert all(rule["from"] for rule in rules), f"a rule admits everything: {rules}"
    with_formation, without = (find(it, "StatefulSet", "rookery") for it in [render(FORMATION), render()])
    assert with_formation == without, "an upgrade without the formation file would restart the pods"
    assert without["spec"]["podManagementPolicy"] == "Parallel"


def install():
    objects = render(FORMATION)
    for index in range(3):
        create_secret(f"rookery-{index}")
        pods.append(Pod(f"rookery-{index}", Path.cwd() / "pods", NETWORK, secrets))
    start_unready(pods[0], objects)
    for pod in pods[1:]:
        pod.create(objects)
    wait_until_ready()
    shell(example("rookery context import"))
    check_documents()
    check_own_files_only("master.key", "node.key")


def kill_a_container():
    run("docker", "kill", pods[2].container)
    rookery("doc put shop while-down {}")
    run("docker", "start", pods[2].container)
    check_documents()
    assert shell("rookery --address localhost:7443 doc get shop while-down", f"container:{pods[2].container}") == "{}"


def lose_the_quorum():
    for pod in pods[1:]:
        pod.delete()
    wait("rookery-0 is unready", lambda: not pods[0].probe("readinessProbe"))
    assert pods[0].probe("livenessProbe"), "Kubernetes would restart the last node"
    for pod in reversed(pods[1:]):  # The containers swap their IP addresses.
        pod.create(render())
    check_documents()


def rotate_master_keys():
    for pod in pods:
        secrets[pod.name]["master-2.key"] = os.urandom(32)
    rolling_update({"masterKey": {"next": "master-2.key"}})
    for pod in pods:
        rookery(f"keys rotate --master --node {pod.name}")
        del secrets[pod.name]["master.key"]
    rolling_update({"masterKey": {"current": "master-2.key"}})


def replace_a_node():
    pod = pods[1]
    pod.delete()
    shutil.rmtree(pod.folder)
    start_unready(pod, render())
    rookery(f"cluster remove {pod.name} --yes")
    shutil.rmtree(f"pki/{pod.name}")
    create_node(pod.name)
    for other in pods:
        other.update_volumes()
    pod.delete()
    shutil.rmtree(pod.folder)
    join(pod, render())
    check_documents()


def switch_to_cert_manager():
    run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=Company CA", "-days", 365,
        "-keyout", "issuer-ca.key", "-out", "issuer-ca.crt")
    shell("export ROOKERY_ADDRESS=localhost:7443\n" + example("cert server ca add"))
    add_values(yaml.safe_load(example("certManager:")))
    for pod in pods:
        issue(pod.name)
    rolling_update({})
    check_certificates()
    check_own_files_only("master-2.key")


def renew_certificates():
    for pod in pods:
        issue(pod.name)
    for pod in pods:
        pod.update_volumes()
    check_certificates()
    check_documents()


def add_a_node():
    create_node("rookery-3")
    add_values({"replicas": 4})
    issue("rookery-3")
    pods.append(Pod("rookery-3", Path.cwd() / "pods", NETWORK, secrets))
    join(pods[3], render())
    check_documents()
    check_certificates()


def check_documents():
    """Reads the guide's document through every name, from another container."""
    wait_until_ready()
    wait("the cluster is healthy", lambda: succeeds("cluster status"))
    hosts = ["rookery.db.svc.cluster.local", *(f"{pod.name}.$domain" for pod in pods)]
    for option in ["", *(f"--address {host}:7443" for host in hosts)]:
        assert shell(f"rookery {option} doc get shop orders/1", NETWORK) == '{"total":42}'
    for pod in pods:
        pod.exec("/rookery", "health")


def check_own_files_only(*keys):
    for pod in pods:
        visible = pod.visible_files()
        for owner in pods:
            for key in keys:
                assert (secrets[owner.name][key] in visible) == (owner is pod), f"{key} of {owner.name} in {pod.name}"


def check_certificates():
    """Waits until the cluster accepts only the certificates that were issued last."""
    pems = [secrets[f"{pod.name}-tls"]["tls.crt"].decode() for pod in pods]
    expected = {(hashlib.sha256(ssl.PEM_cert_to_DER_cert(pem)).hexdigest(), True) for pem in pems}

    def accepted():
        return {(it["thumbprint"], it["in_force"]) for it in json.loads(rookery("cert server show -o json"))}

    wait("the nodes use the new certificates", lambda: accepted() == expected)


def rolling_update(values):
    add_values(values)
    objects = render()
    for pod in reversed(pods):
        pod.delete()
        pod.create(objects)
        wait_until_ready()
    check_documents()


def start_unready(pod, objects):
    pod.create(objects)
    wait(f"{pod.name} has started", lambda: pod.probe("startupProbe"))
    assert pod.probe("livenessProbe") and not pod.probe("readinessProbe"), f"{pod.name} must be alive and unready"


def join(pod, objects):
    start_unready(pod, objects)
    token = rookery("cluster join-token create -o name")
    # Docker cannot limit the name of a Service to the ready containers.
    pod.exec("/rookery", "join", "rookery-0.rookery-nodes.db.svc.cluster.local:7443", "-", input=token)


def create_node(name):
    init = example("--name rookery-3").split("kubectl")[0]
    shell(init.replace("rookery-3", name), network="none")
    Path(f"pki/{name}/master.key").rename(f"pki/{name}/master-2.key")
    create_secret(name)


def create_secret(name):
    secrets[name] = {path.name: path.read_bytes() for path in Path("pki", name).iterdir()}


def issue(name):
    """Writes the Secret for a rendered Certificate, as a CA issuer of cert-manager does."""
    spec = find(render(), "Certificate", name)["spec"]
    assert spec["privateKey"]["algorithm"] == "ECDSA" and spec["privateKey"]["encoding"] == "PKCS8"
    extended = {"server auth": "serverAuth", "client auth": "clientAuth"}
    run("openssl", "req", "-x509", "-CA", "issuer-ca.crt", "-CAkey", "issuer-ca.key", "-config", "/dev/null",
        "-newkey", "ec", "-pkeyopt", f"ec_paramgen_curve:P-{spec['privateKey']['size']}", "-nodes",
        "-subj", f"/CN={spec['commonName']}", "-days", int(spec["duration"].removesuffix("h")) // 24,
        "-addext", "basicConstraints=critical,CA:FALSE", "-addext", "keyUsage=critical,digitalSignature",
        "-addext", "extendedKeyUsage=" + ",".join(extended[it] for it in spec["usages"] if it in extended),
        "-addext", "subjectAltName=" + ",".join(f"DNS:{it}" for it in spec["dnsNames"]),
        "-keyout", "tls.key", "-out", "tls.crt")
    secrets[spec["secretName"]] = {file: Path(file).read_bytes() for file in ["tls.crt", "tls.key"]}


def example(text):
    """Returns the first code block of the guide that contains this text."""
    return next(block for block in re.findall(r"^```\w+\n(.*?)^```", GUIDE, re.M | re.S) if text in block)


def add_values(values):
    file = Path("values.yaml")
    file.write_text(yaml.safe_dump((yaml.safe_load(file.read_text()) if file.exists() else {}) | values))


def template(*options):
    return [HELM, "template", "rookery", CHART, "--namespace=db", "--values=values.yaml", *options]


def render(*options):
    return [it for it in yaml.safe_load_all(run(*template(*options))) if it]


def shell(script, network=None):
    return run("bash", "-c", SHELL + script, env=os.environ | {"network": network or f"container:{pods[0].container}"})


def rookery(arguments):
    return shell(f"rookery --address localhost:7443 {arguments}")


def succeeds(arguments):
    return shell(f"rookery --address localhost:7443 {arguments} >&2 && echo yes || true") == "yes"


def wait_until_ready():
    for pod in pods:
        wait(f"{pod.name} is ready", lambda: pod.probe("readinessProbe"))


def wait(what, condition):
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.5)


if __name__ == "__main__":
    if subprocess.run(["sh", "-c", 'docker image inspect "$0"', IMAGE], capture_output=True).returncode != 0:
        sys.exit(f"Docker is not running, or lacks the image {IMAGE}: run ./dev image, or set ROOKERY_IMAGE")
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        run("docker", "network", "create", NETWORK)
        try:
            main()
        except BaseException:
            for pod in pods:
                print("== log of", pod.name, flush=True)
                subprocess.run(["docker", "logs", "--tail=20", pod.container])
            raise
        finally:
            for pod in pods:
                subprocess.run(["docker", "rm", "--force", pod.container], capture_output=True)
            run("docker", "network", "rm", NETWORK)
