"""Generates the gRPC code from the .proto files, and the blocking client from the asyncio client.

Both are written into src/, where Git ignores them. The source distribution contains them.
"""

import re
import shutil
import tempfile
from importlib import resources
from pathlib import Path
from typing import Any

from grpc_tools import protoc  # type: ignore[import-untyped]
from hatchling.builders.hooks.plugin.interface import BuildHookInterface

# The only module that is written twice.
TRANSPORT = "transport.py"

BLOCKING = [
    (r"\basync (def|for|with)\b", r"\1"),
    (r"\bawait ", ""),
    (r"\b__a(enter|exit|iter|next)__\b", r"__\1__"),
    (r"\bAsyncIterator\b", "Iterator"),
    (r"\bStopAsyncIteration\b", "StopIteration"),
    (r"\bAwaitable\[(\w+)\]", r"\1"),
    (r"\bAwaitable, ", ""),
]

# protoc would put its modules directly into `rookery`, between those of the library.
RELOCATED = [
    (r"(?m)^from rookery\.", "from rookery.proto."),
    (r"'rookery\.([\w.]+_pb2)'", r"'rookery.proto.\1'"),
]


class Hook(BuildHookInterface):  # type: ignore[type-arg]
    """Runs before each build."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Generates the code, unless it comes from a source distribution."""
        root = Path(self.root)
        if not (root / "PKG-INFO").exists():
            shutil.copy(root.parents[1] / "LICENSE", root / "src/rookery")
            generate_grpc(root.parents[1] / "proto", root / "src/rookery/proto")
            generate_blocking(root / "src/rookery/_asyncio", root / "src/rookery/_blocking")


def generate_grpc(protos: Path, target: Path) -> None:
    """Compiles the public .proto files."""
    files = sorted(map(str, protos.glob("rookery/*/v1/*.proto")))
    with tempfile.TemporaryDirectory() as folder:
        outputs = [f"--{kind}_out={folder}" for kind in ("python", "pyi", "grpc_python")]
        if protoc.main(["protoc", f"-I{protos}", f"-I{resources.files('grpc_tools') / '_proto'}", *outputs, *files]):
            raise RuntimeError(f"protoc cannot compile the files in {protos}")
        shutil.rmtree(target, ignore_errors=True)
        shutil.copytree(Path(folder, "rookery"), target)
    for path in list(target.rglob("*.py*")):
        text = replace(RELOCATED, path.read_text("utf-8"))
        path.write_text(link_responses(text) if path.suffix == ".pyi" else text, "utf-8")
    for path in [target, *target.glob("*"), *target.glob("*/v1")]:
        (path / "__init__.py").touch()


def link_responses(stub: str) -> str:
    """Declares the response of each request, from which type checkers infer the result of `Client.call`."""
    for name in re.findall(r"(?m)^class (\w+)Response\(", stub):
        header = f"\nclass {name}Request(_message.Message):\n"
        stub = stub.replace(header, f"{header}    def _response(self) -> {name}Response: ...\n")
    return stub


def generate_blocking(source: Path, target: Path) -> None:
    """Copies the asyncio modules without `async` and `await`."""
    for path in target.glob("*.py"):
        if path.name != TRANSPORT:
            path.unlink()
    for path in source.glob("*.py"):
        if path.name != TRANSPORT:
            header = f"# Generated from {source.name}/{path.name} by hatch_build.py. Do not edit.\n"
            (target / path.name).write_text(header + replace(BLOCKING, path.read_text("utf-8")), "utf-8")


def replace(rules: list[tuple[str, str]], text: str) -> str:
    """Applies regular expressions in order."""
    for pattern, replacement in rules:
        text = re.sub(pattern, replacement, text)
    return text
