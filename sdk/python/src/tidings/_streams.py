"""Reads streams, also while they are still being written."""

import asyncio
import contextlib
import weakref
from collections import deque
from typing import Self

from ._chunks import SPLIT_BYTES_MAX, Chunk
from ._connection import Connection
from ._gaps import Gap, GapHandler
from ._stream_pages import Page, Pages
from ._wire import checked_name
from .errors import InvalidError, MissingChunksError, StreamFailedError, StreamStoppedError

_OTHER_REQUESTS = ("open", "push", "finish", "fail", "find", "stop")
"""These share their prefix with the request to read a stream, so they must not pass for an id."""


class StreamReader:
    """An async iterator of the chunks of a stream. The node stops sending when you drop the iterator."""

    def __init__(
        self, connection: Connection, id: str, offset: int, on_gap: GapHandler | None, job: str | None = None
    ) -> None:
        if checked_name(id, "stream id").partition(".")[0] in _OTHER_REQUESTS:
            raise InvalidError(f"{id!r} is not a valid stream id")
        self.id = id
        self.offset = offset
        """The offset of the next chunk. Pass it to `follow` to resume later."""
        self._connection = connection
        self._on_gap = on_gap or connection.on_gap
        self._job = job
        self._pages = Pages(connection, id, job)
        self._page = Page(offset, [], None, None)
        self._chunks: deque[bytes] = deque()
        self._lead_in = min(offset, SPLIT_BYTES_MAX) if isinstance(offset, int) and offset > 0 else 0
        """The chunks before `offset` that are still to be read, because a character may begin in them."""
        self._preceding = b""
        # A `break` does not tell an iterator that its loop has ended.
        weakref.finalize(self, _close_soon, connection.loop, self._pages)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Chunk:
        while not self._chunks:
            self._connection.check_caller()
            self._pages.confirm()
            if self._page.end:
                await self._end(self._page.end, self._page.reason)
            self._accept(await self._pages.next(self.offset - self._lead_in))
        chunk = Chunk(self._chunks.popleft(), self.offset)
        chunk._preceding = self._preceding
        self._remember(chunk.data)
        self.offset += 1
        return chunk

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self._pages.close()

    def _accept(self, page: Page) -> None:
        if page.offset > self.offset - self._lead_in:
            if page.offset > self.offset:
                self._skip_to(page)
            self._lead_in = self.offset - page.offset
            self._preceding = b""
        self._page = page
        self._chunks.extend(page.chunks)
        while self._lead_in and self._chunks:
            self._remember(self._chunks.popleft())
            self._lead_in -= 1

    def _remember(self, data: bytes) -> None:
        self._preceding = (self._preceding + data[-SPLIT_BYTES_MAX:])[-SPLIT_BYTES_MAX:]

    def _skip_to(self, page: Page) -> None:
        count = page.offset - self.offset
        if self._on_gap is None:
            self._pages.close()
            advice = "write it with wait_for_reader"
            if page.writer_waits:
                advice = "its writer waits only for the fastest reader, so write one stream for each reader"
            raise MissingChunksError(
                f"the stream {self.id} no longer has {count} chunks from offset {self.offset}: "
                f"{advice}, or pass on_gap to read the rest"
            )
        self._connection.report_gap(Gap(f"stream.{self.id}", "overflow", count), self._on_gap)
        self.offset += count

    async def _end(self, state: str, reason: str | None) -> None:
        """Raises the end of the stream, or returns if the reader should ask again."""
        self._pages.close()
        if state == "complete":
            raise StopAsyncIteration
        # The reader of a job asks again by itself, and then also learns of a new stream.
        if state == "aborted" and self._connection.is_settling and not self._job:
            self._page.end = None  # The agent's new node may only believe that the writer's node is down.
            return await asyncio.sleep(0.1)
        # A stream without a name cannot be stopped, but its writer may give the same reason.
        if reason == StreamStoppedError.reason and self.id.startswith("named."):
            raise StreamStoppedError(f"the stream {self.id} was stopped")
        cause = reason or ("its writer is gone" if state == "aborted" else "no reason was given")
        error = StreamFailedError(f"the stream {self.id} has ended as {state}: {cause}")
        error.state = state
        error.reason = reason
        raise error


def _close_soon(loop: asyncio.AbstractEventLoop, pages: Pages) -> None:
    """The garbage collector may call this on any thread, and after the loop has closed."""
    with contextlib.suppress(RuntimeError):
        loop.call_soon_threadsafe(pages.close)
