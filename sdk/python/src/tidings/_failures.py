"""Describes the exception with which a handler has failed."""

import json
import traceback
from typing import TypeVar

from .errors import Reject, RetryAfter

E = TypeVar("E", bound=BaseException)

TRACEBACK_BYTES_MAX = 8000
"""A node keeps only the beginning of a longer traceback, but its end says most."""
PART_CHARACTERS_MAX = 2048
"""A longer message would push the frames out of a traceback."""


def summary(error: BaseException) -> str:
    """Returns the type and the message. Those of a task group say nothing, so its inner errors follow."""
    text = f"{type(error).__name__}: {message_of(error)}".removesuffix(": ")
    if isinstance(error, BaseExceptionGroup):
        return f"{text}: {'; '.join(dict.fromkeys(map(summary, error.exceptions)))}"
    return text


def message_of(error: BaseException) -> str:
    try:
        return str(error)[:PART_CHARACTERS_MAX]
    except Exception:
        return "<str() has failed>"


def verdict_of(error: BaseException) -> BaseException:
    """Returns the `Reject` or `RetryAfter` in a task group that has no other errors, and otherwise the error itself."""
    if isinstance(error, BaseExceptionGroup) and not error.split((Reject, RetryAfter))[1]:
        return verdict_of((error.subgroup(Reject) or error).exceptions[0])
    return error


def traceback_header(error: BaseException) -> str:
    parts = traceback.format_exception(error)
    parts = [part if len(part) <= PART_CHARACTERS_MAX else f"{part[:PART_CHARACTERS_MAX]}…\n" for part in parts]
    text = "".join(parts).encode(errors="replace")
    cut = "…" if len(text) > TRACEBACK_BYTES_MAX else ""
    return json.dumps(cut + text[-TRACEBACK_BYTES_MAX:].decode(errors="ignore"))


def cause_of(failure: BaseException, kind: type[E]) -> E | None:
    """Finds an error of some kind that has caused a failure, even if a task group or a library has wrapped it."""
    pending = [failure]
    seen = set()
    while pending:
        error = pending.pop()
        if isinstance(error, kind):
            return error
        if id(error) not in seen:
            seen.add(id(error))
            pending += filter(None, [error.__cause__, error.__context__])
            pending += error.exceptions if isinstance(error, BaseExceptionGroup) else ()
    return None
