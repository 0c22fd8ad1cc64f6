"""Writes the blocking twin of each `NAME_asyncio.py` in this folder as `NAME.py`, by the rules of the library."""

import runpy
from pathlib import Path

folder = Path(__file__).resolve().parent
build = runpy.run_path(str(folder.parent / "hatch_build.py"))
rules = [
    (r"(?s)# asyncio only\n.*?# end\n", ""),
    *build["BLOCKING"],
    (r"\brookery\.aio\b", "rookery"),
    (r"\banext\(", "next("),
    (r"\basyncio\.run\(", "("),
    (r"\basyncio\.to_thread\(([\w.]+)\)", r"\1()"),
    (r"\bIsolatedAsyncioTestCase\b", "TestCase"),
    (r"\basyncSetUp\b", "setUp"),
    (r"\baddAsyncCleanup\b", "addCleanup"),
]
for path in folder.glob("*_asyncio.py"):
    path.with_name(path.name.replace("_asyncio", "")).write_text(build["replace"](rules, path.read_text()))
