"""One connection to a node, from its greeting to its loss.

The ping of nats-py overtakes the operations that it has not written yet, and its pong has no place among the refusals.
A *mark* confirms operations instead: a message on an invalid topic, which the node refuses in order and for any role.
"""

import asyncio
import contextlib
import json
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from nats import errors
from nats.aio.client import Client
from nats.aio.msg import Msg
from nats.aio.subscription import Subscription

from .._wire import Headers, logger
from ..errors import TidingsError, from_refusal
from .nats_client import NatsClient
from .outbox import Outbox

MARK_TOPIC = "mark..tidings"
FOR_EVER = 1 << 30
"""A timeout for nats-py, where the SDK has its own."""

Receiver = Callable[[str, str, bytes, Headers], None]
"""Takes the topic, the reply topic, the payload and the headers of a message."""
Operation = tuple[str, str]
"""`publish` or `subscribe`, and the subject."""

_MARK_IN_JSON = f'"subject":"{MARK_TOPIC}"'.encode()


@dataclass(eq=False)
class Listener:
    """A subscription that outlives connections."""

    subject: str
    queue: str
    receiver: Receiver
    on_ended: Callable[[TidingsError], None]
    metadata: bytes = b""
    """The metadata with which it begins on each connection, if the node can attach metadata to a subscription."""
    is_restored: bool = False
    is_forgotten: bool = False
    number: int = 0
    """Its position among the subscriptions of the client, by which the node names it."""


class Session:
    def __init__(self, client: NatsClient) -> None:
        self.outbox = Outbox(client)
        self.marks_sent = 0
        self.marks_returned = 0
        self._client = client
        self._marks: deque[tuple[asyncio.Future[None], Operation | None]] = deque()
        self._subscriptions: dict[Listener, Subscription] = {}
        self._drains: set[asyncio.Task[None]] = set()

    def mark(self, operation: Operation | None = None) -> asyncio.Future[None]:
        """Resolves when the node has read everything so far, or with the refusal of the last `operation`."""
        returned = asyncio.get_running_loop().create_future()
        self._marks.append((returned, operation))
        self.marks_sent += 1
        self.outbox.put((MARK_TOPIC, b"", "", None))
        return returned

    def take_refusal(self, data: bytes) -> dict[str, Any] | None:
        """Returns a refusal, unless it is a mark or belongs to one."""
        if self._marks and _MARK_IN_JSON in data:
            returned, _ = self._marks.popleft()
            self.marks_returned += 1
            if not returned.done():
                returned.set_result(None)
            return None
        refusal: dict[str, Any] = json.loads(data)
        if not self._marks or "sid" in refusal or self._marks[0][1] != (refusal["operation"], refusal["subject"]):
            return refusal
        returned, _ = self._marks[0]
        if not returned.done():
            returned.set_exception(from_refusal(refusal))
        return None

    async def flush(self, timeout: int) -> None:
        """Does what `flush` of nats-py promises."""
        if asyncio.current_task() in self._drains:
            return await self.mark()  # After a timeout, nats-py would restore the subscription at the next reconnect.
        try:
            await asyncio.wait_for(self.mark(), timeout)
        except TimeoutError:
            raise errors.FlushTimeoutError from None
        await Client.flush(self._client, timeout)

    def subscribe(self, listener: Listener) -> None:
        async def receive(message: Msg) -> None:
            try:
                if self.outbox.is_open and not listener.is_forgotten:
                    listener.receiver(message.subject, message.reply, message.data, message.headers)
            except Exception:
                logger.exception("cannot handle a message on %r", message.subject)

        async def step() -> None:
            listener.number = self._client.subscriptions_made + 1
            self._subscriptions[listener] = await self._client.subscribe(listener.subject, listener.queue, receive)
            if not self.outbox.is_open:
                await self._unsubscribe(listener)

        self.outbox.put(step)

    def drain(self, listener: Listener) -> None:
        """Unsubscribes, but still delivers the messages that are under way."""

        async def drain() -> None:
            with contextlib.suppress(errors.Error, KeyError):
                await self._subscriptions[listener].drain()  # type: ignore[no-untyped-call]

        async def step() -> None:
            task = asyncio.create_task(drain())
            self._drains.add(task)
            task.add_done_callback(self._drains.discard)
            await asyncio.sleep(0)  # The task unsubscribes before the next operation.

        self.outbox.put(step)

    def unsubscribe(self, listener: Listener) -> None:
        self.outbox.put(lambda: self._unsubscribe(listener))

    async def end(self) -> None:
        """Keeps nats-py from restoring the subscriptions.

        It would send its unwritten operations after them, and an old answer could then finish a new job.
        """
        self.outbox.close()
        for listener in [*self._subscriptions] if self._client.is_reconnecting else []:
            await self._unsubscribe(listener)
        for task in self._drains:
            task.cancel()

    async def _unsubscribe(self, listener: Listener) -> None:
        if subscription := self._subscriptions.pop(listener, None):
            with contextlib.suppress(errors.Error):
                await subscription.unsubscribe()
