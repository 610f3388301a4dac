"""Reports of lost messages."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Literal

GapReason = Literal["reconnected", "overflow", "between-nodes", "history"]

_CAUSES: dict[GapReason, str] = {
    "reconnected": "the agent was disconnected",
    "overflow": "the reader is too slow",
    "between-nodes": "they were lost between two nodes",
    "history": "the history does not have them",
}


@dataclass(frozen=True, slots=True)
class Gap:
    """Messages may be missing. If you use them to keep a copy of some state, reload that state."""

    topic: str
    """The topic or pattern of the subscription, watch or stream."""
    reason: GapReason
    count: int | None = None
    """The number of lost messages, if it is known. A node counts those of all topics together."""
    kind: Literal["gap"] = field(default="gap", repr=False)

    def __str__(self) -> str:
        lost = "messages" if self.count is None else f"up to {self.count} messages"
        return f"{self.topic} may have missed {lost}, because {_CAUSES[self.reason]}"


GapHandler = Callable[[Gap], object]
"""A function or coroutine function."""
