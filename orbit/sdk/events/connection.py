"""Typed calls for `pulse.events.v1` on one connection."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from datetime import datetime
from typing import Final, Never

from orbit.protocol.events.frames import (
    VOCABULARY,
    Capacity,
    Delivery,
    Hello,
    Proof,
    Release,
    Released,
    Renew,
    Welcome,
)
from orbit.protocol.events.leases import DeliverySet, SetAck
from orbit.protocol.events.verdicts import Refusals, Verdict, Verdicts
from orbit.protocol.limits import Limits
from orbit.protocol.session.grant import local_deadline
from orbit.protocol.session.machine import Push
from orbit.runtime import lease_clock
from orbit.sdk.session.channel import Channel
from orbit.sdk.session.conversation import Conversation
from orbit.sdk.version import check_version

RENEWED_AFTER_SHARE: Final = 1 / 3
"""A lease is renewed after this share of its time."""


class EventConnection:
    """One consumer's connection. `read()` must run while it is used. Errors are those of `Conversation`."""

    def __init__(
        self, channel: Channel, limits: Limits, on_set: Callable[[Sequence[Delivery], float, float], None]
    ) -> None:
        """The reader calls `on_set(deliveries, deadline, renew_at)` for each set. It must not raise."""
        self._limits = limits
        self._on_set = on_set
        self._conversation = Conversation(channel, VOCABULARY, limits, self._take)
        self._sequence = 0

    async def read(self) -> Never:
        """Read messages until the connection has ended, then raise the reason."""
        await self._conversation.read()

    async def close(self) -> None:
        """Close the connection, within a limited time. Safe to repeat."""
        await self._conversation.close()

    async def hello(self, hello: Hello) -> Welcome:
        """Open the session. Raises NodeTooOld."""
        welcome: Welcome = await self._conversation.hello(hello)
        check_version(welcome.version)
        return welcome

    async def announce(self, capacity: int, set_bytes: int, *, in_order: bool) -> None:
        """Announce the capacity. Deliveries arrive after the first answer. Only one call at a time is allowed."""
        self._sequence += 1
        body = Capacity(sequence=self._sequence, capacity=capacity, set_bytes=set_bytes, in_order=in_order)
        await self._conversation.request("consumer.capacity", body)

    async def acknowledge(self, proofs: Sequence[Proof]) -> Sequence[Verdict]:
        """Acknowledge 1 to `SET_MAX` deliveries. Those without a verdict are ACKED. Safe to repeat."""
        answer: Refusals = await self._conversation.request("event.ack", SetAck(tuple(proofs)))
        return answer.refused

    async def release(self, releases: Sequence[Released]) -> Sequence[Verdict]:
        """Give back 1 to 64 deliveries. Returns one verdict for each, in order. Safe to repeat."""
        verdicts: Verdicts = await self._conversation.request("event.release", Release(deliveries=tuple(releases)))
        return verdicts.verdicts

    async def renew(self, proofs: Sequence[Proof]) -> Sequence[tuple[Verdict, float, float]]:
        """Extend 1 to 64 leases. Returns for each its verdict, its new deadline, and when to renew it again."""
        called_at = lease_clock.now()
        verdicts: Verdicts = await self._conversation.request("event.renew", Renew(deliveries=tuple(proofs)))
        return [
            (verdict, *self._ends(verdict.lease_until, verdict.server_time, called_at)) for verdict in verdicts.verdicts
        ]

    def _ends(self, lease_until: datetime | None, server_time: datetime | None, since: float) -> tuple[float, float]:
        if lease_until is None or server_time is None:  # refused
            return since, math.inf
        renew_at = since + (lease_until - server_time).total_seconds() * RENEWED_AFTER_SHARE
        return local_deadline(since, lease_until, server_time, self._limits.local_margin_s), renew_at

    def _take(self, push: Push) -> None:
        several = push.body.deliveries if isinstance(push.body, DeliverySet) else (push.body,)
        # A push has no request from which the lease could be counted; see `grant`. The time in the welcome does not
        # help, because the two clocks drift apart during a long connection.
        self._on_set(several, *self._ends(several[0].lease_until, several[0].server_time, lease_clock.now()))
