"""Hands operations to nats-py in their order, so that their callers need not suspend."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable

from nats import errors
from nats.aio.client import Client

from .._wire import Headers, logger

Publication = tuple[str, bytes, str, Headers]
"""The subject, payload, reply subject and headers."""
Step = Callable[[], Awaitable[object]]


class Outbox:
    """The operations for one connection, which are dropped with it. Senders wait while `size` is large."""

    def __init__(self, client: Client) -> None:
        self.size = 0
        self.is_open = True
        self._client = client
        self._operations: deque[tuple[Publication | Step, int]] = deque()
        self._is_filled = asyncio.Event()
        self._task = asyncio.create_task(self._run())

    def put(self, operation: Publication | Step, size: int = 0) -> None:
        if self.is_open:
            if not self._operations:
                self._is_filled.set()
            self._operations.append((operation, size))
            self.size += size

    async def catch_up(self) -> None:
        """Gives the waiting operations their turn."""
        if self._operations:
            await asyncio.sleep(0)

    def close(self) -> None:
        self.is_open = False
        self._operations.clear()
        self._task.cancel()

    async def _run(self) -> None:
        client = self._client
        while self.is_open:  # nats-py can swallow a cancellation.
            await self._is_filled.wait()
            while self._operations and client.is_connected:
                operation, size = self._operations.popleft()
                self.size -= size
                try:
                    await (Client.publish(client, *operation) if isinstance(operation, tuple) else operation())
                except (errors.Error, OSError) as error:
                    logger.debug("an operation has ended with its connection: %s", error)
            self._is_filled.clear()
