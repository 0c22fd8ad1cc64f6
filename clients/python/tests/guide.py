"""Runs the Python examples of guides in order, and compares what they print with their `# prints:` comments.

Usage: guide.py PACKAGE GUIDE.md... The package is that of an Operator, and the database `shop` must not exist.
"""

import contextlib
import io
import re
import shutil
import sys
import tempfile
from pathlib import Path

import rookery

package, *guides = sys.argv[1:]
blocks = [block for guide in guides for block in re.findall(r"(?ms)^```python\n(.*?)^```", Path(guide).read_text())]
assert len(blocks) > 10, "the examples were not found"
with tempfile.TemporaryDirectory() as folder, rookery.connect(package) as admin:
    shutil.copy(package, f"{folder}/admin.zip")
    admin.create_database("shop")
    admin.generate_certificate("alice", clearance="user", grants={"shop": "rw"}).save(f"{folder}/alice.zip")
    variables: dict[str, object] = {}
    for block in blocks:
        with contextlib.chdir(folder), contextlib.redirect_stdout(io.StringIO()) as output:
            exec(block, variables)
        assert output.getvalue().splitlines() == re.findall("# prints: (.*)", block), f"{block}\n{output.getvalue()}"
print(len(blocks), "examples have run")
