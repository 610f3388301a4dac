"""Where a subscription is in the history of its topic."""

import re

from ._link.session import FROM_PREFIX
from .errors import InvalidError

NOTICES = "$TIDINGS.history"
TOPIC_BYTES_MAX = 3000
"""A longer topic does not fit into one line of the protocol together with a cursor."""

_CURSOR = re.compile(r"[!-\-/-~]{1,1000}")


class Bookmark:
    """The place after everything that has entered a subscription's backlog. The subscription resumes there."""

    def __init__(self, since: str | None, last: int | None) -> None:
        self.cursor = since
        self._last = last
        self.has_missed = False
        """Whether the subscription has restarted without resuming at this bookmark, and has yet to report the gap."""

    @property
    def has_start(self) -> bool:
        """Whether the subscription would begin in the past."""
        return self.cursor is not None or self._last is not None

    def move(self, cursor: str | None) -> None:
        self.cursor = cursor
        self._last = None

    def prefix(self) -> str:
        """Returns what precedes the topic in a subscription that begins here."""
        start = self.cursor or ("now" if self._last is None else f"last-{self._last}")
        return f"{FROM_PREFIX}{start}."


def bookmark_for(topic: str, queue: str | None, since: str | None, last: int | None) -> Bookmark | None:
    """Returns None for a subscription that cannot follow a history."""
    check_start(since, last)
    if queue is not None:
        obstacle = "a queue group"
    elif topic.startswith("$TIDINGS."):
        obstacle = "a service of the node"
    elif len(topic.encode()) > TOPIC_BYTES_MAX:
        obstacle = f"a topic of more than {TOPIC_BYTES_MAX} bytes"
    else:
        return Bookmark(since, last)
    if since is not None or last is not None:
        raise InvalidError(f"`since` and `last` cannot be used with {obstacle}")
    return None


def check_start(since: str | None, last: int | None) -> None:
    if since is not None and not (isinstance(since, str) and _CURSOR.fullmatch(since)):
        raise InvalidError(f"{since!r} is not a cursor: pass that of a message or a subscription")
    if last is not None and (type(last) is not int or last < 0):
        raise InvalidError(f"`last` must be a number of messages, not {last!r}")
