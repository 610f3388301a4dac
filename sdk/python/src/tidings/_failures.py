"""Describes the exception with which a handler has failed."""

import json
import traceback
from typing import TypeVar

E = TypeVar("E", bound=BaseException)

TRACEBACK_BYTES_MAX = 8000
"""A node keeps only the beginning of a longer traceback, but its end says most."""


def summary(error: BaseException) -> str:
    """Returns the type and the message. Those of a task group say nothing, so its inner errors follow."""
    text = f"{type(error).__name__}: {error}".removesuffix(": ")
    if isinstance(error, BaseExceptionGroup):
        return f"{text}: {'; '.join(dict.fromkeys(map(summary, error.exceptions)))}"
    return text


def traceback_header(error: BaseException) -> str:
    text = "".join(traceback.format_exception(error)).encode(errors="replace")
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
