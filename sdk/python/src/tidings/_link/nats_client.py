"""The client that the SDK shares with the application, as `Agent.nats`."""

from collections.abc import Awaitable, Callable
from typing import Any

from nats import errors
from nats.aio.client import DEFAULT_FLUSH_TIMEOUT, Client
from nats.aio.subscription import Subscription


class NatsClient(Client):
    """Checks subjects itself, because the check of nats-py refuses patterns such as `resource:weather:*`."""

    def __init__(self, catch_up: Callable[[], Awaitable[None]], confirm: Callable[[int], Awaitable[None]]) -> None:
        super().__init__()
        self.catch_up = catch_up
        self.confirm = confirm
        self.subscriptions_made = 0
        self.is_finished = False
        """Whether the client was closed on purpose, as opposed to by an error of the node."""

    async def publish(
        self, subject: str, payload: bytes = b"", reply: str = "", headers: dict[str, str] | None = None
    ) -> None:
        _check(subject + reply)
        await self.catch_up()
        await super().publish(subject, payload, reply, headers)

    async def subscribe(self, subject: str, queue: str = "", *arguments: Any, **options: Any) -> Subscription:
        _check(subject + (queue or ""))
        self.subscriptions_made += 1
        return await super().subscribe(subject, queue, *arguments, **options)

    async def flush(self, timeout: int = DEFAULT_FLUSH_TIMEOUT) -> None:
        await self.confirm(timeout)

    async def drain(self) -> None:
        self.is_finished = True
        await super().drain()

    async def close(self) -> None:
        self.is_finished = True
        await super().close()


def _check(names: str) -> None:
    if not {*" \t\r\n"}.isdisjoint(names):
        raise errors.BadSubjectError
