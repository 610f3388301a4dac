"""The requests that read the history of topics, and that declare it."""

import base64
from dataclasses import dataclass
from typing import Any

from . import _answers
from ._bookmarks import check_start
from ._connection import Connection
from ._messages import Message
from ._wire import checked_name, encode
from .errors import TidingsError


@dataclass(frozen=True, slots=True)
class History:
    """The messages that a topic or pattern has had."""

    messages: list[Message]
    """The oldest comes first."""
    cursor: str
    """The `since` with which to get the later messages, also if there were none so far."""
    gap: bool
    """Whether messages may be missing before or between these."""


@dataclass(frozen=True, slots=True)
class HistoryRule:
    """Gives the topics of a pattern a history."""

    pattern: str
    last: int
    """How many messages each topic keeps."""
    time: float
    """For how many seconds it keeps them."""


@dataclass(frozen=True, slots=True)
class HistoryChange:
    """The result of declaring, clearing or dropping a history."""

    had_rule: bool
    """Whether the pattern had a rule before."""
    unconfirmed: list[str]
    """The live nodes that have not confirmed the change. They get it as soon as they can."""


async def read(connection: Connection, topic: str, since: str | None, last: int | None, deadline: float) -> History:
    check_start(since, last)
    fields = {"topic": checked_name(topic), "since": since, "last": last}
    messages: list[Message] = []
    has_gap = False
    while True:
        page: _answers.HistoryPage = await _request(connection, "read", fields, deadline)
        messages += (_message_of(connection, message) for message in page["messages"])
        has_gap |= page["gap"]
        if not page["more"]:
            return History(messages, page["cursor"], has_gap)
        fields["since"] = page["cursor"]


async def is_complete(connection: Connection, topic: str, cursor: str) -> bool:
    """Whether the node vouches that its history has all messages of a subscription after this cursor."""
    fields = {"topic": topic, "since": cursor, "limit": 1}
    try:
        page: _answers.HistoryPage = await _request(connection, "read", fields, connection.deadline())
    except TidingsError:
        return False
    return page["has_all"] and not page["gap"]


async def rules(connection: Connection, deadline: float) -> list[HistoryRule]:
    answer: _answers.HistoryRules = await _request(connection, "rules", {}, deadline)
    return [HistoryRule(rule["topic"], rule["last"], rule["time_s"]) for rule in answer["rules"]]


async def change(connection: Connection, verb: str, pattern: str, deadline: float, **fields: object) -> HistoryChange:
    fields["topic"] = checked_name(pattern)
    answer: _answers.HistoryChange = await _request(connection, verb, fields, deadline)
    return HistoryChange(answer["had_rule"], answer["unconfirmed"])


async def _request(connection: Connection, verb: str, fields: dict[str, Any], deadline: float) -> Any:
    subject = f"$TIDINGS.history.{verb}"
    payload = encode({name: value for name, value in fields.items() if value is not None})
    if verb == "clear":  # A retry would also remove the messages that were published meanwhile.
        return await connection.call(subject, payload, b"", deadline)
    return await connection.query(subject, payload, deadline)


def _message_of(connection: Connection, fields: _answers.MessageEvent) -> Message:
    """Returns the message as a replay would deliver it."""
    sender = fields["sender"]
    of_node = {
        "Tidings-Agent": sender.get("agent"),
        "Tidings-Identity": sender["identity"],
        "Tidings-Role": sender.get("role"),
        "Tidings-Node": sender.get("node"),
        "Tidings-Cursor": fields.get("cursor"),
        "Tidings-Time": fields.get("time"),
    }
    pairs = [*of_node.items(), *((header["name"], header["value"]) for header in fields.get("headers", ()))]
    lines = "".join(f"{name}: {value}\r\n" for name, value in pairs if value is not None)
    payload = fields["payload"]
    data = base64.b64decode(payload) if fields["encoding"] == "base64" else payload.encode()
    return Message(connection, fields["topic"], "", data, f"NATS/1.0\r\n{lines}\r\n".encode())
