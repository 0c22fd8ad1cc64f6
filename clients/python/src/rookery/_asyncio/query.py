"""Queries, read page by page."""

import copy
from collections.abc import AsyncIterator
from typing import cast

from .._results import Document, Page
from ..errors import ServerError
from ..proto.document.v1 import document_pb2 as pb
from .caller import Caller


class Query:
    """A query, from `Database.query`. Each iteration runs it from the start.

    Each page is read from one snapshot and has the full timeout. If a node fails, the page is requested again, so no
    row is lost or repeated.
    """

    def __init__(self, caller: Caller, request: pb.QueryDocumentsRequest) -> None:
        self._caller = caller
        self._request = request

    def with_options(
        self,
        *,
        page_size: int | None = None,
        page_token: str | None = None,
        index: str | None = None,
        stale_ok: bool | None = None,
    ) -> "Query":
        """Returns a copy with other options.

        `page_size` is 1,000 by default and at most 10,000; 0 reads all rows from one snapshot. `page_token` continues
        at the `next_page_token` of a summary. `index` overrides the planner's choice; "-" uses no index.
        """
        request = copy.deepcopy(self._request)
        options = {"page_size": page_size, "page_token": page_token, "index": index, "stale_ok": stale_ok}
        for name, value in options.items():
            if value is not None:
                setattr(request, name, value)
        return Query(self._caller, request)

    async def __aiter__(self) -> AsyncIterator[Document]:
        async for page in self.pages():
            for row in page.rows:
                yield row

    async def to_list(self) -> list[Document]:
        """Returns all rows."""
        return [row async for page in self.pages() for row in page.rows]

    async def pages(self) -> AsyncIterator[Page]:
        """Yields the pages. Any page can be empty."""
        query = self
        while True:
            page = await self._fetch(query._request)
            yield page
            if not page.summary.next_page_token:
                return
            query = self.with_options(page_token=page.summary.next_page_token)

    async def plan(self) -> pb.QuerySummary:
        """Returns the plan without running the query."""
        request = copy.deepcopy(self._request)
        request.plan_only = True
        return (await self._fetch(request)).summary

    async def _fetch(self, request: pb.QueryDocumentsRequest) -> Page:
        messages = cast(list[pb.QueryDocumentsResponse], await self._caller.call(request))
        if not messages or not messages[-1].HasField("summary"):
            raise ServerError("the results of the query are incomplete; run it again")
        loads = self._caller.loads
        rows = [Document(row, loads) for message in messages for row in message.rows]
        included = {it.id: Document(it, loads) for message in messages for it in message.included}
        return Page(rows, included, messages[-1].summary)
