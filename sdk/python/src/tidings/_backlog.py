"""The queue between the connection and an `async for`."""

import asyncio
from collections import deque
from typing import Generic, TypeVar

from ._connection import Connection
from .errors import TidingsError

T = TypeVar("T")


class Backlog(Generic[T]):
    """Items that wait for their reader. The owner bounds `items`. Readers get all of them before the end."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self.items: deque[T] = deque()
        self.has_ended = False
        self._error: TidingsError | None = None
        self._changed = asyncio.Event()

    def put(self, item: T) -> None:
        self.items.append(item)
        self._changed.set()

    def end(self, error: TidingsError | None) -> None:
        if not self.has_ended:
            self.has_ended = True
            self._error = error
            self._changed.set()

    async def wait(self) -> None:
        """Waits until there is an item. Raises the end of the iteration. Cancelling the call loses nothing."""
        self._connection.check_caller()
        while not self.items:
            if self.has_ended:
                raise self._error or StopAsyncIteration
            self._changed.clear()
            await self._changed.wait()
