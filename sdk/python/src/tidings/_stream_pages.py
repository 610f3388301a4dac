"""Gets the chunks of a stream from the node, a page at a time, as the node pushes them."""

import asyncio
import functools
import itertools
import json
from dataclasses import dataclass

from . import errors
from ._backlog import Backlog
from ._connection import Connection, Observer
from ._wire import encode
from .errors import DisconnectedError, TidingsError, UnavailableError, from_refusal

SEARCH_SECONDS = 3
"""How long a node tries to reach the stream's node before it answers `unreachable`."""
RETRY_SECONDS = 0.1


@dataclass(slots=True)
class Page:
    offset: int
    chunks: list[bytes]
    end: str | None
    reason: str | None
    writer_waits: bool = False
    """The node says this only after a gap."""


class _Push(Observer):
    """One request to push a stream, on one connection. The node's window of credit bounds the backlog."""

    def __init__(self, connection: Connection, subject: str, offset: int, **options: str) -> None:
        self._connection = connection
        self._generation = connection.generation
        self._subject = subject
        self._backlog: Backlog[tuple[bytes, str]] = Backlog(connection)
        self._credit = ""
        self._has_ended = False
        request = encode({"push": True, "from": offset, **options})
        self._reply = connection.begin_request(subject, request, b"", self._receive)
        connection.observers[self] = None

    async def next(self) -> Page:
        await self._backlog.wait()
        data, self._credit = self._backlog.items.popleft()
        line = data.partition(b"\n")[0]
        head = json.loads(line.decode())
        self._has_ended = "end" in head or "error" in head
        if "error" in head:
            raise from_refusal(head)
        bounds = itertools.pairwise(itertools.accumulate(head["sizes"], initial=len(line) + 1))
        chunks = [data[start:end] for start, end in bounds]
        return Page(head["from"], chunks, head.get("end"), head.get("reason"), head.get("writer_waits", False))

    def confirm(self) -> None:
        if self._credit and self._generation == self._connection.generation:
            self._connection.send(self._credit)
        self._credit = ""

    def close(self) -> None:
        connection = self._connection
        connection.end_request(self._reply)
        del connection.observers[self]
        self._backlog.end(None)
        # After the end of a stream, the node may still wait for the last credit.
        if (self._credit or not self._has_ended) and self._generation == connection.generation:
            connection.send(self._subject, encode({"cancel": True}), reply=self._reply)

    def _receive(self, data: bytes, _headers: bytes, credit: str) -> None:
        self._backlog.put((data, credit))

    def _on_lost(self) -> None:
        self._backlog.end(DisconnectedError("the node no longer pushes the stream"))

    def _on_inbox_refused(self) -> None:
        self._on_lost()


class Pages:
    """The pages of one stream, across reconnects and outages of the stream's node."""

    def __init__(self, connection: Connection, id: str, job: str | None) -> None:
        self._connection = connection
        self._subject = f"$TIDINGS.stream.{id}"
        self._id = id
        self._job = job
        self._denial: errors.DeniedError | None = None
        """Is set once the stream itself is denied. The right to see its job then suffices, but that is slower."""
        self._push: _Push | None = None

    async def next(self, offset: int) -> Page:
        """Returns the page after the last one, which has ended at `offset`. Cancelling the call loses nothing."""
        if self._push:
            try:
                return await self._push.next()
            except TidingsError as error:
                self.close()
                # After a cancelled call, this may be the denial that `_request` handles.
                if not isinstance(error, DisconnectedError | UnavailableError | errors.DeniedError):
                    raise
        connection = self._connection
        request = functools.partial(self._request, offset)
        # The node limits this wait: it reports the stream as aborted when it gives the stream's node up.
        while not (page := await connection.looking_up(request, connection.deadline())):
            await asyncio.sleep(RETRY_SECONDS)
        return page

    def confirm(self) -> None:
        """Returns the credit for the last page, once the application has consumed it."""
        if self._push:
            self._push.confirm()

    def close(self) -> None:
        """Stops the pushes. A later call of `next` requests them again."""
        if self._push:
            self._push.close()
            self._push = None

    async def _request(self, offset: int, deadline: float) -> Page | None:
        """Returns None while the stream's node is unreachable."""
        connection = self._connection
        await connection.ready_for_request(deadline)
        if self._denial:
            self._push = _Push(connection, f"$TIDINGS.job.stream.{self._job}", offset, stream=self._id)
        else:
            self._push = _Push(connection, self._subject, offset)
        try:
            async with asyncio.timeout(connection.timeout + SEARCH_SECONDS):
                return await self._push.next()
        except TidingsError as error:
            self.close()
            if error.code == "unreachable":
                return None
            if self._job and not self._denial and isinstance(error, errors.DeniedError):
                self._denial = error
                return await self._request(offset, deadline)
            raise
        except TimeoutError:
            self.close()
            raise errors.TimeoutError(f"no answer from {self._subject} arrived in time") from None
