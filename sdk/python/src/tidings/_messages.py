"""Received messages, and their answers."""

import json
from collections.abc import Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Self, TypeVar, overload

from . import _models
from ._connection import Connection
from ._headers import Headers, decode_headers, encode_headers
from ._tracing import trace_of, with_trace
from ._wire import encode, logger
from .errors import DisconnectedError, InvalidError, ResponderError

T = TypeVar("T")

_ACK_PREFIX = "$TIDINGS.ack."


@dataclass(frozen=True, slots=True)
class Sender:
    """The publisher of a message, as the nodes know it."""

    identity: str | None = None
    """The identity with which the publisher logged in, or None if no node can vouch for one."""
    role: str | None = None
    agent: str | None = None
    """The name that the publisher gave itself. Nobody verifies it."""
    node: str | None = None

    @classmethod
    def _of(cls, identity: str | None, role: str | None, agent: str | None, node: str | None) -> Self:
        return cls(None if identity == "unverified" else identity, role, agent, node)


class Payload:
    """Bytes that can also be read as text, as JSON or as a model."""

    __slots__ = ("data",)

    def __init__(self, data: bytes) -> None:
        self.data = data

    def text(self) -> str:
        return self.data.decode()

    def json(self) -> Any:
        return json.loads(self.data)

    @overload
    def parse(self, model: type[T]) -> T: ...
    @overload
    def parse(self, model: Any) -> Any: ...
    def parse(self, model: Any) -> Any:
        """Reads JSON as a Pydantic model, or as another type that Pydantic knows. Raises `InvalidPayloadError`.

        If that error is about a worker's own job and leaves the handler, the job fails without further attempts.
        """
        return _models.parse(self.data, model)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.data[:80]!r})"


class Delivery(Payload):
    """The parts that messages and jobs have in common."""

    __slots__ = ("_connection", "_generation", "_headers", "_reply", "_topic")

    def __init__(self, connection: Connection, topic: str, reply: str, data: bytes, headers: bytes) -> None:
        self.data = data
        self._connection = connection
        self._generation = connection.generation
        self._topic = topic
        self._reply = reply
        self._headers: bytes | Headers = headers

    @property
    def topic(self) -> str:
        return self._topic

    @property
    def headers(self) -> Headers:
        if isinstance(self._headers, bytes):  # Most programs never look at them.
            self._headers = decode_headers(self._headers)
        return self._headers

    @property
    def sender(self) -> Sender:
        return Sender._of(*(self.headers.get(f"Tidings-{part}") for part in ("Identity", "Role", "Agent", "Node")))

    @property
    def _is_current(self) -> bool:
        """Whether it arrived on the present connection."""
        return self._generation == self._connection.generation

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.topic!r}, {self.data[:80]!r})"


class Message(Delivery):
    """A message that the agent has received."""

    __slots__ = ()

    @property
    def sender(self) -> Sender:
        """The verified sender. It is empty if the agent has connected with `senders=False`."""
        return super().sender if self._connection.has_senders else Sender()

    @property
    def age(self) -> float | None:
        """The age in seconds if this is the copy of a kept message, and otherwise None."""
        age = self.headers.get("Tidings-Age")
        return None if age is None else float(age)

    @property
    def cursor(self) -> str | None:
        """On a topic with a history, the place after this message, to pass as `since`."""
        return self.headers.get("Tidings-Cursor")

    @property
    def time(self) -> datetime | None:
        """On a topic with a history, when the message was published."""
        time = self.headers.get("Tidings-Time")
        return None if time is None else datetime.fromisoformat(time)

    @property
    def expects_reply(self) -> bool:
        """Whether the publisher waits for an answer, on a topic on which this agent is willing to answer."""
        return self._reply.startswith(_ACK_PREFIX) or self._reply.startswith(self._connection.answer_on)

    def trace(self) -> AbstractContextManager[None]:
        """Continues the publisher's OpenTelemetry trace within a `with` block."""
        return trace_of(self.headers)

    async def reply(
        self,
        payload: object = b"",
        *,
        headers: Mapping[str, str] | None = None,
        confirm: bool = True,
        timeout: float | None = None,
    ) -> None:
        """Answers a question, which also acknowledges it. `confirm` has the same meaning as in `Agent.publish`."""
        subject = self._reply
        if not subject:
            raise InvalidError(f"the message on {self.topic} expects no answer, or has been acknowledged already")
        if not self.expects_reply:
            raise InvalidError(f"the reply topic {subject!r} is not an inbox: add it to `answer_on` if you trust it")
        connection = self._connection
        data = encode(payload)
        block = encode_headers(with_trace(headers))
        deadline = connection.deadline(timeout)
        is_ack = self._reply.startswith(_ACK_PREFIX)
        try:
            await connection.ready_or_lost(self._generation, deadline)
            if not self._is_current:
                if is_ack:
                    raise DisconnectedError("its publisher has been told that this member died")
                await connection.ready(deadline)
            if confirm:
                await connection.send_confirmed(subject, data, block, deadline)
            else:
                connection.send_unconfirmed(subject, data, block)
        except DisconnectedError as error:
            # The asker learns of the loss. Raising it here would end the responder's loop at each reconnect.
            logger.warning("the answer to a message on %s may have been lost: %s", self.topic, error)
        if is_ack:
            self._reply = ""

    async def ack(self, *, timeout: float | None = None) -> None:
        """Acknowledges an assured message. Does nothing if the publisher does not wait for that."""
        if self._reply.startswith(_ACK_PREFIX):
            await self.reply(timeout=timeout)


def failure_in(answer: Message) -> ResponderError | None:
    """Returns the error that an answer reports in the headers of NATS services."""
    if isinstance(answer._headers, bytes) and b"nats-service-error" not in answer._headers.lower():
        return None  # Decoding the headers would slow down each question.
    headers = {name.lower(): value for name, value in answer.headers.items()}
    text = headers.get("nats-service-error")
    status = headers.get("nats-service-error-code")
    if text is None and status is None:
        return None
    reason = text or answer.data.decode(errors="replace")
    problem = f"the responder on {answer.topic} has failed" + (f": {reason}" if reason else "")
    error = ResponderError(f"{problem} (code {status})" if status else problem)
    error.reason = reason
    error.status = status
    error.data = answer.data
    return error
