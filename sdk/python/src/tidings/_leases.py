"""Knows until when the claims of an agent are safe, and renews them all with one ping.

A pong proves that no successor starts within a TTL after its ping was sent, unless a notice of the loss came first.
Claims with the same TTL share a *lease*, so their number does not affect the cost of a renewal.
"""

import asyncio
import time
from typing import Protocol

from ._connection import Connection

RENEWALS_PER_TTL = 5
SAFE_SHARE = 0.99
"""The node's clock may run a little faster than this machine's."""


class Leased(Protocol):
    def _expire(self) -> None: ...


class Lease:
    def __init__(self, ttl: float) -> None:
        self.ttl = ttl
        self.renewed_at = time.monotonic()  # The time of uvloop stands still while its loop is blocked.
        self.has_expired = False
        self.is_granted = False
        """Until a claim is granted, an extension may be for a time before the lease began."""
        self.claims: set[Leased] = set()

    @property
    def remaining(self) -> float:
        return self.renewed_at + SAFE_SHARE * self.ttl - time.monotonic()

    def renew(self, at: float) -> None:
        self.expire_if_due()  # A late renewal must not revive a claim that the program has seen as lost.
        self.renewed_at = max(self.renewed_at, at)
        self.has_expired = False

    def expire_if_due(self) -> None:
        if self.remaining <= 0 and not self.has_expired:
            self.has_expired = True
            for claim in [*self.claims]:
                claim._expire()


class Leases:
    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._by_ttl: dict[float, Lease] = {}
        self._timer: asyncio.TimerHandle | None = None

    def add(self, claim: Leased, ttl: float) -> Lease:
        """Call this before subscribing, because the subscription counts as the first ping of a new lease."""
        if ttl not in self._by_ttl:
            self._by_ttl[ttl] = Lease(ttl)
            self._tick_within(ttl / RENEWALS_PER_TTL)
        self._by_ttl[ttl].claims.add(claim)
        return self._by_ttl[ttl]

    def remove(self, claim: Leased, lease: Lease) -> None:
        lease.claims.remove(claim)
        if not lease.claims:
            del self._by_ttl[lease.ttl]

    def renew(self) -> asyncio.Future[None]:
        sent_at = time.monotonic()

        def on_pong(pong: asyncio.Future[None]) -> None:
            if pong.cancelled() or pong.exception():
                return
            for lease in [*self._by_ttl.values()]:
                lease.renew(sent_at)

        pong = self._connection.link.session.round_trip()
        pong.add_done_callback(on_pong)
        return pong

    def extend(self, seconds: float) -> None:
        """Under backpressure the node reads no pings, so it renews the claims itself."""
        for lease in [*self._by_ttl.values()]:
            if lease.is_granted:
                lease.renew(min(lease.renewed_at + seconds, time.monotonic()))

    def _tick_within(self, seconds: float) -> None:
        loop = self._connection.loop
        if self._timer:
            if self._timer.when() <= loop.time() + seconds:
                return
            self._timer.cancel()
        self._timer = loop.call_later(max(seconds, 0.001), self._tick)

    def _tick(self) -> None:
        self._timer = None
        for lease in [*self._by_ttl.values()]:
            lease.expire_if_due()
            pause = lease.ttl / RENEWALS_PER_TTL
            self._tick_within(pause if lease.has_expired else min(pause, lease.remaining))
        if self._by_ttl:
            self.renew()
