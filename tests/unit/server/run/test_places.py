"""Who keeps a slot when there are more connections than slots."""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

from orbit.server.run.places import REFUSED_MOST, ConnectionSlots

if TYPE_CHECKING:
    import asyncio


class Connection:
    """A transport that only knows whether it was aborted."""

    aborted = False

    def abort(self) -> None:
        self.aborted = True


def some(count: int) -> list[asyncio.Transport]:
    return [cast("asyncio.Transport", Connection()) for _ in range(count)]


def ended(connections: list[asyncio.Transport]) -> list[int]:
    return [number for number, one in enumerate(connections) if cast("Connection", one).aborted]


def test_the_connection_that_has_been_idle_longest_makes_room() -> None:
    slots, those = ConnectionSlots(3), some(6)
    assert all(slots.take(one) for one in those[:3])
    slots.busy(those[0])
    slots.idle(those[1])  # it has just got an answer
    assert all(slots.take(one) for one in those[3:5])
    assert ended(those) == [1, 2]
    slots.idle(those[0])
    slots.leave(those[3])
    assert slots.take(those[5])
    assert ended(those) == [1, 2]


def test_if_all_are_in_use_new_ones_are_refused_and_few_of_them_stay_for_a_moment() -> None:
    slots, busy, new = ConnectionSlots(2), some(2), some(REFUSED_MOST + 3)
    for one in busy:
        slots.take(one)
        slots.busy(one)
    assert not any(slots.take(one) for one in new)
    slots.idle(new[-1])  # it has read why
    assert ended(busy) == []
    assert ended(new) == [0, 1, 2]
    slots.leave(busy[0])
    assert slots.take(some(1)[0])
