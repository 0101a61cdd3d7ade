"""Decide which deliveries a claim takes. No SQL, no clock.

A retry is a delivery that was released with a delay and is due again. There can be any number of them, and they will
probably fail again. So they only get what the other deliveries leave, and never more than half of the consumer or of
the window. The other half stays free for events that arrive while the retries are being handled.

A consumer can ask for its deliveries *in order*. It then gets none while an earlier one is missing from what it has,
except for retries and expired ones.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from heapq import merge
from itertools import accumulate, islice
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.protocol.json.values import COUNT_MAX
from orbit.server.decide.delivery import Phase

if TYPE_CHECKING:
    from collections.abc import Collection


class RetryRoom(NamedTuple):
    """How many more deliveries, and bytes of events, a consumer can get until half of it is occupied."""

    deliveries: int
    size: int


ANY_ROOM: Final = RetryRoom(COUNT_MAX, COUNT_MAX)


def retry_room(capacity: int, set_bytes: int, held: Collection[int]) -> RetryRoom:
    """Return the room of a consumer that holds events of these sizes. A `set_bytes` of 0 sets no limit."""
    return RetryRoom(_half(capacity) - len(held), _half(set_bytes) - sum(held) if set_bytes else COUNT_MAX)


def retries_allowed(room: RetryRoom, places: Mapping[Phase, int], *, window: int, others: int, entering: int) -> int:
    """Return how many retries a claim may add to the `others` that it takes, of which `entering` need a new place.

    `places` counts the occupied places of the window before the claim.
    """
    if room.size < 1:
        return 0
    free = window - sum(places.values()) - entering
    share = _half(window - places.get(Phase.EXPIRED, 0)) - places.get(Phase.LEASED, 0)
    return max(0, min(free, share - others, room.deliveries - others))


def in_order(
    tried: Sequence[int], untried: Sequence[int], *, before: int | None, free: int, room: int
) -> tuple[int, ...]:
    """Choose the oldest pending deliveries without a gap: at most `room`, and only those `before` a number.

    Both lists are ascending. An untried delivery needs one of the window's `free` places, unless a tried one follows
    it. Otherwise, a window that was reduced could be full of deliveries that wait for it.
    """
    overtaken = sum(number < tried[-1] for number in untried) if tried else 0
    oldest = islice(merge(tried, untried[: max(free, overtaken)]), room)
    return tuple(number for number in oldest if before is None or number < before)


def within(room: RetryRoom, sizes: Sequence[int], others: int) -> int:
    """Return how many events of these sizes to lease: the first `others`, and the retries that begin in the room."""
    return max(others, sum(before < room.size for before in accumulate(sizes[:-1], initial=0)))


def _half(number: int) -> int:
    """Round up, so that a consumer or a window with a single place gets retries too."""
    return (number + 1) // 2
