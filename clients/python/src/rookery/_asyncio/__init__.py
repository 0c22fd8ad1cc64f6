"""The client. hatch_build.py derives `_blocking` from `_asyncio`, so only transport.py may import asyncio."""
