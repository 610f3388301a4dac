"""Knows until when the claims of an agent are safe, and renews them all with one ping.

A pong proves that no successor starts within a TTL after its ping was sent, unless a notice of the loss came first.
Claims with the same TTL share a *lease*, so their number does not affect the cost of a renewal.

The node keeps a claim without a TTL while this process is blocked. After a block, such a claim is *in doubt*: it is
neither safe nor lost until the node has had time to answer. That time is counted in ticks, which stop in a block.
"""

import asyncio
import time
from typing import Protocol

from ._connection import Connection

RENEWALS_PER_TTL = 5
SAFE_SHARE = 0.99
"""The node's clock may run a little faster than this machine's."""
DEFAULT_TTL = 5
URGENT_TICK_SECONDS = 0.2
"""The pause between ticks while the renewal of claims without a TTL is late."""
UNANSWERED_TICKS_MAX = 10
"""An event loop that is not blocked has this many ticks well within the TTL, so they do not delay its loss."""
ANSWER_SECONDS = UNANSWERED_TICKS_MAX * URGENT_TICK_SECONDS


class Leased(Protocol):
    def _expire(self) -> None: ...


class Lease:
    def __init__(self, leases: "Leases", chosen_ttl: float | None) -> None:
        self.chosen_ttl = chosen_ttl
        self.ttl = chosen_ttl or DEFAULT_TTL
        self._leases = leases
        self._renewed_in_tick = leases.ticks
        self.renewed_at = time.monotonic()  # The time of uvloop stands still while its loop is blocked.
        self.has_expired = False
        self.is_granted = False
        """Until a claim is granted, an extension may be for a time before the lease began."""
        self.claims: set[Leased] = set()

    @property
    def safe_until(self) -> float:
        return self.renewed_at + SAFE_SHARE * self.ttl

    @property
    def remaining(self) -> float:
        return self.safe_until - time.monotonic()

    @property
    def patience(self) -> float:
        """The time until the claims are lost. They are in doubt for the part that exceeds `remaining`."""
        if self.chosen_ttl:
            return self.remaining
        ticks_left = self._renewed_in_tick + UNANSWERED_TICKS_MAX - self._leases.ticks
        return max(self.remaining, ticks_left * URGENT_TICK_SECONDS)

    @property
    def pause(self) -> float:
        """The time until the next tick."""
        usual = self.ttl / RENEWALS_PER_TTL
        if self.has_expired:
            return usual
        is_late = not self.chosen_ttl and time.monotonic() - self.renewed_at > 1.5 * usual
        return min(URGENT_TICK_SECONDS if is_late else usual, self.patience)

    def renew(self, at: float, tick: int) -> None:
        self.expire_if_due()  # A late renewal must not revive a claim that the program has seen as lost.
        self.renewed_at = max(self.renewed_at, at)
        self._renewed_in_tick = max(self._renewed_in_tick, tick)
        self.has_expired = False

    def excuse_tick(self) -> None:
        """After a block, the node's answer comes behind all messages of that time."""
        if self.remaining <= 0 < self.patience:
            self._renewed_in_tick += 1

    def expire_if_due(self) -> None:
        if self.patience <= 0 and not self.has_expired:
            self.has_expired = True
            for claim in [*self.claims]:
                claim._expire()


class Leases:
    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self.ticks = 0
        self._messages_at_tick = 0
        self._by_ttl: dict[float | None, Lease] = {}
        self._timer: asyncio.TimerHandle | None = None

    def add(self, claim: Leased, ttl: float | None) -> Lease:
        """Call this before subscribing, because the subscription counts as the first ping of a new lease."""
        if ttl not in self._by_ttl:
            self._by_ttl[ttl] = Lease(self, ttl)
            self._tick_within(self._by_ttl[ttl].pause)
        self._by_ttl[ttl].claims.add(claim)
        return self._by_ttl[ttl]

    def remove(self, claim: Leased, lease: Lease) -> None:
        lease.claims.remove(claim)
        if not lease.claims:
            del self._by_ttl[lease.chosen_ttl]

    def renew(self) -> asyncio.Future[None]:
        sent_at = time.monotonic()
        tick = self.ticks
        return self._connection.link.session.after_round_trip(lambda: self._renew_all(sent_at, tick))

    def renew_now(self) -> None:
        """Renews without the event loop if the connection allows that. Raises `TimeoutError` if the node is silent."""
        # The first pong may be outdated when it arrives behind the messages of a long block.
        for _ in range(2):
            sent_at = time.monotonic()
            if self._connection.link.session.round_trip_now(ANSWER_SECONDS):
                self._renew_all(sent_at, self.ticks)

    def _renew_all(self, at: float, tick: int) -> None:
        for lease in [*self._by_ttl.values()]:
            lease.renew(at, tick)

    def extend(self, seconds: float) -> None:
        """Under backpressure the node reads no pings, so it renews the claims itself."""
        for lease in [*self._by_ttl.values()]:
            if lease.is_granted:
                lease.renew(min(lease.renewed_at + seconds, time.monotonic()), self.ticks)

    def _tick_within(self, seconds: float) -> None:
        loop = self._connection.loop
        if self._timer:
            if self._timer.when() <= loop.time() + seconds:
                return
            self._timer.cancel()
        self._timer = loop.call_later(max(seconds, 0.001), self._tick)

    def _tick(self) -> None:
        self._timer = None
        messages = self._connection.link.dialer.stats["in_msgs"]
        if messages != self._messages_at_tick:
            for lease in self._by_ttl.values():
                lease.excuse_tick()
        self._messages_at_tick = messages
        self.ticks += 1
        for lease in [*self._by_ttl.values()]:
            lease.expire_if_due()
            self._tick_within(lease.pause)
        if self._by_ttl:
            self.renew()
