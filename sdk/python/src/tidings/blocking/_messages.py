"""Messages, subscriptions, claims, watches and streams."""

from collections.abc import Mapping
from contextlib import AbstractContextManager
from datetime import datetime
from typing import Any, Self

import tidings

from ._wrapper import Closing, Reader, Wrapper, blocking


class Message(Wrapper[tidings.Message], tidings.Payload):
    """A message that the agent has received."""

    data: bytes
    topic: str
    headers: tidings.Headers
    sender: tidings.Sender
    age: float | None
    cursor: str | None
    time: datetime | None
    expects_reply: bool

    reply = blocking(tidings.Message.reply)
    ack = blocking(tidings.Message.ack)

    def trace(self) -> AbstractContextManager[None]:
        """Continues the publisher's OpenTelemetry trace within a `with` block."""
        return self._inner.trace()


class Subscription(Reader[Message], Closing):
    """A membership in a topic, and an iterator of its messages. It lasts until `leave`, or the end of its `with`."""

    topic: str
    queue: str | None
    everywhere: bool
    cursor: str | None
    metadata: Mapping[str, Any]

    set_metadata = blocking(tidings.Subscription.set_metadata)
    leave = blocking(tidings.Subscription.leave)

    def _wrap(self, item: tidings.Message) -> Message:
        return Message(item)


class Claim(Reader[Message], Closing):
    """A claim that the agent has got, and an iterator of the topic's messages, which ends if the claim is lost."""

    topic: str
    fence: int
    held: bool

    check = blocking(tidings.Claim.check)
    lost = blocking(tidings.Claim.lost)
    release = blocking(tidings.Claim.release)

    def __enter__(self) -> Self:
        self._inner._enter()
        return self

    def _wrap(self, item: tidings.Message) -> Message:
        return Message(item)


class Watch(Reader[tidings.WatchEvent], Closing):
    """An iterator of the changes to a topic's members. It begins with the present members as `joined`."""

    pattern: str
    members: list[tidings.Member]

    close = blocking(tidings.Watch.close)


class StreamWriter(Closing):
    """Writes a stream. As a context manager it finishes the stream, or fails it after an exception."""

    id: str

    write = blocking(tidings.StreamWriter.write)
    finish = blocking(tidings.StreamWriter.finish)
    fail = blocking(tidings.StreamWriter.fail)
    interrupted = blocking(tidings.StreamWriter.interrupted)


class StreamReader(Reader[tidings.Chunk], Closing):
    """An iterator of the chunks of a stream. The node stops sending when you drop the iterator."""

    id: str
    offset: int
