"""Runs the pods of a rendered StatefulSet in Docker, with the files, owners and modes that the kubelet gives them."""

import os
import re
import shutil
import subprocess
import time
import urllib.request
from pathlib import Path


def run(*command, **options):
    """Returns the output of a command, and fails with its error output."""
    result = subprocess.run([str(part) for part in command], capture_output=True, text=True, **options)
    assert result.returncode == 0, f"{command} exited with {result.returncode}:\n{result.stdout}{result.stderr}"
    return result.stdout.strip()


def find(objects, kind, name):
    (found,) = [it for it in objects if it["kind"] == kind and it["metadata"]["name"] == name]
    return found


class Pod:
    """One pod. `secrets` maps the name of each Secret to its files, and may change while the pod runs."""

    def __init__(self, name, folder, network, secrets):
        self.name, self.folder, self.network, self.secrets = name, folder / name, network, secrets
        self.container = f"{network}-{name}"

    def create(self, objects):
        """Starts the pod from these objects. Its volume claims keep their content."""
        self.objects = objects
        (self.set,) = [it for it in objects if it["kind"] == "StatefulSet"]
        self.pod = self.set["spec"]["template"]["spec"]
        (self.spec,) = self.pod["containers"]
        self.group = self.pod["securityContext"]["fsGroup"]
        for claim in self.set["spec"]["volumeClaimTemplates"]:
            self.mount_claim(self.folder / claim["metadata"]["name"])
        self.update_volumes()
        options = [*self.security(), *self.names(), *self.environment_and_mounts()]
        run("docker", "run", "--detach", "--no-healthcheck", "--name", self.container, *options,
            self.spec["image"], *self.spec["args"])

    def delete(self):
        run("docker", "stop", "--time", self.pod.get("terminationGracePeriodSeconds", 30), self.container)
        code = self.inspect(".State.ExitCode")
        assert code == "0", f"{self.name} exited with {code} after SIGTERM"
        run("docker", "rm", self.container)

    def exec(self, *command, **options):
        return run("docker", "exec", "--interactive", self.container, *command, **options)

    def inspect(self, field):
        return run("docker", "inspect", "--format", "{{" + field + "}}", self.container)

    def probe(self, name):
        """Returns whether one attempt of this probe succeeds."""
        probe = self.spec[name]
        (port,) = [it["containerPort"] for it in self.spec["ports"] if it["name"] == probe["httpGet"]["port"]]
        address = self.inspect(f'(index .NetworkSettings.Networks "{self.network}").IPAddress')
        assert self.inspect(".State.Running") == "true", f"{self.name} has stopped"
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            opener.open(f"http://{address}:{port}{probe['httpGet']['path']}", timeout=probe["timeoutSeconds"]).close()
        except OSError:
            return False
        return True

    def visible_files(self):
        """Returns the contents of all files that the container can reach in its read-only mounts."""
        root = Path(f"/proc/{self.inspect('.State.Pid')}/root")
        mounts = [root / it["mountPath"][1:] for it in self.spec["volumeMounts"] if it.get("readOnly")]
        return {path.read_bytes() for mount in mounts for path in [mount, *mount.rglob("*")] if path.is_file()}

    def mount_claim(self, volume):
        """Applies fsGroup to every file. The kubelet may skip this, but some storage drivers always do it."""
        (volume / "lost+found").mkdir(parents=True, exist_ok=True)
        for path in [volume, *volume.rglob("*")]:
            os.chown(path, -1, self.group)
            path.chmod(path.stat().st_mode | (0o2770 if path.is_dir() else 0o660))

    def update_volumes(self):
        """Writes a new version of each volume, points the link `..data` to it, and deletes the old version."""
        for volume in self.pod["volumes"]:
            files, mode = self.content(volume)
            root = self.folder / volume["name"]
            old = list(root.glob("..2*"))
            version = root / f"..2{time.time_ns()}"
            version.mkdir(parents=True)
            for name, content in files.items():
                (version / name).write_bytes(content)
                if not (root / name).is_symlink():
                    (root / name).symlink_to(f"..data/{name}")
            for path, bits in [(root, 0o3777), (version, 0o2755), *((version / it, mode | 0o440) for it in files)]:
                os.chown(path, 0, self.group)
                path.chmod(bits)
            (root / "..data_tmp").symlink_to(version.name)
            (root / "..data_tmp").rename(root / "..data")
            for folder in old:
                shutil.rmtree(folder)

    def content(self, volume):
        if source := volume.get("configMap"):
            data = find(self.objects, "ConfigMap", source["name"])["data"]
            return {name: text.encode() for name, text in data.items()}, source.get("defaultMode", 0o644)
        secrets = [it["secret"] for it in volume["projected"]["sources"]]
        files = {item["path"]: self.secrets[it["name"]][item["key"]] for it in secrets for item in it["items"]}
        return files, volume["projected"].get("defaultMode", 0o644)

    def security(self):
        pod, container = self.pod["securityContext"], self.spec["securityContext"]
        yield f"--user={pod['runAsUser']}:{pod['runAsGroup']}"
        yield f"--group-add={self.group}"
        yield f"--read-only={container['readOnlyRootFilesystem']}"
        yield f"--security-opt=no-new-privileges={not container['allowPrivilegeEscalation']}"
        yield from (f"--cap-drop={it}" for it in container["capabilities"]["drop"])
        yield f"--memory={self.spec['resources']['limits']['memory'].removesuffix('i')}"

    def names(self):
        """Gives the container the DNS names of the Services that select it."""
        yield from (f"--network={self.network}", f"--hostname={self.name}")
        labels = self.set["spec"]["template"]["metadata"]["labels"]
        for service in self.objects:
            if service["kind"] != "Service" or not service["spec"]["selector"].items() <= labels.items():
                continue
            name = "{name}.{namespace}.svc.cluster.local".format(**service["metadata"])
            if service["metadata"]["name"] != self.set["spec"]["serviceName"]:
                yield f"--network-alias={name}"
            elif service["spec"].get("publishNotReadyAddresses"):  # A new pod is not ready.
                yield f"--network-alias={self.name}.{name}"

    def environment_and_mounts(self):
        variables = {}

        def expand(text):
            return re.sub(r"\$\((\w+)\)", lambda match: variables[match[1]], text)

        for it in self.spec["env"]:
            field = it.get("valueFrom", {}).get("fieldRef", {}).get("fieldPath")
            variables[it["name"]] = {"metadata.name": self.name}[field] if field else expand(it["value"])
        yield from (f"--env={name}={value}" for name, value in variables.items())
        for it in self.spec["volumeMounts"]:
            source = self.folder / it["name"] / expand(it.get("subPathExpr", ""))
            yield f"--mount=type=bind,source={source},target={it['mountPath']},readonly={it.get('readOnly', False)}"
