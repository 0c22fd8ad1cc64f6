"""Prints the SBOM of the binary as CycloneDX 1.5, with the libraries of licences.py. Run by `./dev release`.

usage: sbom.py VERSION BINARY [PACKAGE...]   (PACKAGE: a Debian package whose code is linked into the binary)
"""

import datetime
import hashlib
import json
import os
import pathlib
import subprocess
import sys
import tomllib
from urllib.parse import quote

import licences


def library(kind, name, version, licence, **more):
    purl = f"pkg:{kind}/{quote(name)}@{quote(version)}"
    # Old crates separate the choices with a slash, which SPDX does not allow.
    expression = " OR ".join(choice.strip() for choice in (licence or "").split("/"))
    licenses = [{"expression": expression}] if expression else []
    return dict(type="library", name=name, version=version, purl=purl, licenses=licenses, **more)


def sha256(digest):
    return [{"alg": "SHA-256", "content": digest}]


def libraries(system_packages):
    lock = tomllib.loads(pathlib.Path("Cargo.lock").read_text(encoding="utf-8"))
    checksums = {(it["name"], it["version"]): it.get("checksum") for it in lock["package"]}
    for it in licences.libraries():
        hashes = sha256(checksums[it["name"], it["version"]])
        yield library("cargo", it["name"], it["version"], it["license"], hashes=hashes)
    for it in licences.editor_libraries(pathlib.Path("node/studio")):
        yield library("npm", it["name"], it["version"], it["license"])
    rust = subprocess.check_output(["rustc", "--version"], text=True).split()[1]
    yield library("generic", "rust-std", rust, "MIT OR Apache-2.0")
    vendor = subprocess.check_output(["dpkg-vendor", "--query", "vendor"], text=True).strip().lower()
    for name in system_packages:
        version = subprocess.check_output(["dpkg-query", "--show", "--showformat=${Version}\n", name], text=True)
        licence = "LGPL-2.1-or-later" if name == "libc6-dev" else "GPL-3.0-or-later WITH GCC-exception-3.1"
        yield library(f"deb/{vendor}", name, version.split()[0], licence)


def main():
    version, binary, *system_packages = sys.argv[1:]
    digest = hashlib.sha256(pathlib.Path(binary).read_bytes()).hexdigest()
    program = library("generic", "rookery", version, "Apache-2.0", hashes=sha256(digest)) | {"type": "application"}
    time = datetime.datetime.fromtimestamp(int(os.environ["SOURCE_DATE_EPOCH"]), datetime.UTC)
    sbom = {
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {"timestamp": time.isoformat(), "component": program},
        "components": list(libraries(system_packages)),
    }
    print(json.dumps(sbom, indent=2))


main()
