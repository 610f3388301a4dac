"""Streams: output that others can read while it is still being written."""

import asyncio
import contextlib
import math
import weakref
from collections import deque
from collections.abc import AsyncIterator
from types import TracebackType
from typing import Self

from . import errors
from ._connection import Connection
from ._gaps import Gap, GapHandler, report
from ._messages import Payload
from ._stream_pages import Page, Pages
from ._wire import checked_name, duration, encode
from .errors import DisconnectedError, InvalidError, MissingChunksError, StreamFailedError, TidingsError

REASON_CHARACTERS_MAX = 512

_WRITER_REQUESTS = ("open", "push", "finish", "fail")
"""These share their prefix with the request to read a stream, so they must not pass for an id."""


class Chunk(Payload):
    """A part of a stream. `offset` counts the chunks before it."""

    __slots__ = ("offset",)

    def __init__(self, data: bytes, offset: int) -> None:
        self.data = data
        self.offset = offset


class StreamWriter:
    """Writes a stream. As a context manager it finishes the stream, or fails it after an exception."""

    def __init__(self, connection: Connection, generation: int, id: str) -> None:
        self.id = id
        self._connection = connection
        self._generation = generation
        self._has_ended = False

    async def write(self, chunk: object, *, timeout: float | None = None) -> None:
        await self._send("push", encode(chunk), timeout)

    async def finish(self, *, timeout: float | None = None) -> None:
        await self._send("finish", b"", timeout)

    async def fail(self, reason: str, *, timeout: float | None = None) -> None:
        await self._send("fail", reason[:REASON_CHARACTERS_MAX].encode(errors="replace"), timeout)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if self._has_ended:
            return
        if error is None:
            return await self.finish()
        with contextlib.suppress(TidingsError):
            await self.fail(str(error) or type(error).__name__)

    async def _send(self, verb: str, data: bytes, timeout: float | None) -> None:
        connection = self._connection
        deadline = connection.deadline(timeout)
        await connection.ready_or_lost(self._generation, deadline)
        if self._has_ended:
            raise InvalidError(f"the stream {self.id} has ended")
        if self._generation != connection.generation:
            raise DisconnectedError(f"the stream {self.id} was aborted, because its writer's connection has ended")
        self._has_ended = verb != "push"
        await self._transmit(f"$TIDINGS.stream.{verb}.{self.id}", data, deadline)

    async def _transmit(self, subject: str, data: bytes, deadline: float) -> None:
        await self._connection.send_confirmed(subject, data, b"", deadline)


class _WaitingWriter(StreamWriter):
    """Waits for its reader. Concurrent writes take turns, because the node holds back only a few of them."""

    def __init__(self, connection: Connection, generation: int, id: str) -> None:
        super().__init__(connection, generation, id)
        self._lock = asyncio.Lock()

    async def write(self, chunk: object, *, timeout: float | None = None) -> None:
        async with self._turn(timeout):
            await super().write(chunk, timeout=timeout)

    async def finish(self, *, timeout: float | None = None) -> None:
        async with self._turn(timeout):
            await super().finish(timeout=timeout)

    @contextlib.asynccontextmanager
    async def _turn(self, timeout: float | None) -> AsyncIterator[None]:
        """Only a call's own timeout limits the wait for the reader."""
        try:
            async with asyncio.timeout(timeout), self._lock:
                yield
        except TimeoutError:
            raise errors.TimeoutError(f"the stream {self.id} has not taken the chunk in time, but still may") from None

    async def _transmit(self, subject: str, data: bytes, deadline: float) -> None:
        await self._connection.ready(deadline)
        await self._connection.call(subject, data, b"", math.inf)  # The node limits the wait.


class Streams:
    """Opens the streams of an agent, and has the state that its readers share."""

    def __init__(self, connection: Connection, on_gap: GapHandler | None) -> None:
        self.connection = connection
        self.on_gap = on_gap

    async def open(self, wait_for_reader: bool | float, timeout: float | None) -> StreamWriter:
        connection = self.connection
        deadline = connection.deadline(timeout)
        request = b""
        if wait_for_reader:
            request = encode({"wait_for_reader": wait_for_reader is True or duration(wait_for_reader)})

        async def attempt(deadline: float) -> StreamWriter:
            await connection.ready(deadline)
            generation = connection.generation  # The connection may be lost right after the answer.
            answer = await connection.call("$TIDINGS.stream.open", request, b"", deadline)
            return (_WaitingWriter if wait_for_reader else StreamWriter)(connection, generation, answer["stream"])

        async def discard() -> None:
            with contextlib.suppress(TidingsError):
                await (await opening).fail("the writer was cancelled")

        opening = asyncio.create_task(connection.repeating(attempt, deadline))
        try:
            return await asyncio.shield(opening)
        except asyncio.CancelledError:
            connection.spawn(discard())  # The stream would count towards the connection's limit for ever.
            raise


class StreamReader:
    """An async iterator of the chunks of a stream. The node stops sending when you drop the iterator."""

    def __init__(self, streams: Streams, id: str, offset: int, on_gap: GapHandler | None) -> None:
        if checked_name(id, "stream id").partition(".")[0] in _WRITER_REQUESTS:
            raise InvalidError(f"{id!r} is not a valid stream id")
        self.id = id
        self.offset = offset
        """The offset of the next chunk. Pass it to `follow` to resume later."""
        self._connection = streams.connection
        self._on_gap = on_gap
        self._pages = Pages(streams.connection, id)
        self._page = Page(offset, [], None, None)
        self._chunks: deque[bytes] = deque()
        # A `break` does not tell an iterator that its loop has ended.
        weakref.finalize(self, _close_soon, streams.connection.loop, self._pages)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Chunk:
        while not self._chunks:
            self._connection.check_caller()
            self._pages.confirm()
            if self._page.end:
                await self._end(self._page.end, self._page.reason)
            page = await self._pages.next(self.offset)
            if page.offset > self.offset:
                self._skip(page.offset - self.offset)
            self._page = page
            self._chunks.extend(page.chunks)
        self.offset += 1
        return Chunk(self._chunks.popleft(), self.offset - 1)

    def _skip(self, count: int) -> None:
        if self._on_gap is None:
            self._pages.close()
            raise MissingChunksError(
                f"the stream {self.id} no longer has {count} chunks from offset {self.offset}: "
                "write it with wait_for_reader, or pass on_gap to read the rest"
            )
        report(self._connection, Gap(f"stream.{self.id}", "overflow", count), self._on_gap)
        self.offset += count

    async def _end(self, state: str, reason: str | None) -> None:
        """Raises the end of the stream, or returns if the reader should ask again."""
        self._pages.close()
        if state == "complete":
            raise StopAsyncIteration
        if state == "aborted" and self._connection.is_settling:
            self._page.end = None  # The agent's new node may only believe that the writer's node is down.
            return await asyncio.sleep(0.1)
        cause = reason or ("its writer is gone" if state == "aborted" else "no reason was given")
        error = StreamFailedError(f"the stream {self.id} has ended as {state}: {cause}")
        error.state = state
        error.reason = reason
        raise error


def _close_soon(loop: asyncio.AbstractEventLoop, pages: Pages) -> None:
    """The garbage collector may call this on any thread, and after the loop has closed."""
    with contextlib.suppress(RuntimeError):
        loop.call_soon_threadsafe(pages.close)
