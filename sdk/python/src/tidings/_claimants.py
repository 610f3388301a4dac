"""Descriptions of holders and standbys, as lists and errors have them."""

from dataclasses import dataclass
from typing import Self

from . import _answers


@dataclass(frozen=True, slots=True)
class Claimant:
    """An agent that holds a claim, or waits for it."""

    node: str
    agent: str | None
    fence: int | None
    """The fencing number, if the agent holds the claim."""
    reason: str | None = None
    """What the agent says about its claim. Nobody verifies it."""

    @classmethod
    def _of(cls, fields: _answers.Claimant) -> Self:
        return cls(fields["node"], fields.get("agent"), fields.get("fence"), fields.get("reason"))


@dataclass(frozen=True, slots=True)
class ClaimInfo:
    """A claimed topic."""

    topic: str
    holder: Claimant | None
    standbys: list[Claimant]
    """The first 16 standbys, in the order in which they follow."""
    standby_count: int

    @classmethod
    def _of(cls, fields: _answers.ClaimInfo) -> Self:
        holder = fields.get("holder")
        standbys = [Claimant._of(standby) for standby in fields["standbys"]]
        return cls(fields["topic"], Claimant._of(holder) if holder else None, standbys, fields["standby_count"])
