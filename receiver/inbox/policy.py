"""Decide what to do after an event could not be stored: try again, pause, or wait for the next delivery. No I/O.

An event is only tried again within its lease, so that no other consumer works on it at the same time. If the database
cannot be used at all, the consumer pauses, so that other events do not lose attempts.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from types import MappingProxyType
from typing import Final

from orbit.mysql.errors import Kind, NotCommitted, Stage, classify_application

CALL_S: Final = 5.0
"""The time limit of one transaction."""

CALL_MIN_S: Final = 0.5
"""If less time than this is left, the event is not tried again."""

HANDLER_S: Final = 4.0
"""Running out of time is only the handler's failure if it had at least so long for this event."""

GROUP_S: Final = 0.25
GROUP_LIMIT_S: Final = 1.0
"""The handler's time for a whole group: the aim, and the limit. Others wait 2 s for the rows that it has locked."""

IN_HAND: Final = 768
"""Three sets: one on its way, one in a transaction, one being acknowledged."""
IN_HAND_HANDLED: Final = 256
"""A handler is slower, and other receivers can take the rest of the window meanwhile."""
IN_HAND_BYTES: Final = 16 * 1024 * 1024
"""64 of the largest results. With much less, a few that the `breaker` holds would keep all others out."""

PROBE_FIRST_S: Final = 2.0
PROBE_LONGEST_S: Final = 30.0


@dataclass(frozen=True, slots=True)
class Again:
    """Try the same event again after `delay_s` seconds."""

    delay_s: float


@dataclass(frozen=True, slots=True)
class Pause:
    """Take no more events until the database can be used again. This event is delivered again later."""


@dataclass(frozen=True, slots=True)
class GiveUp:
    """Do not acknowledge this event. The platform delivers it again, as long as it has attempts left."""


Decision = Again | Pause | GiveUp


@dataclass(frozen=True, slots=True)
class Rule:
    """The rule for one kind of failure: the number of tries, the first and the longest wait, and what to do then."""

    tries: int
    first_s: float
    longest_s: float
    then: Pause | GiveUp


_NO_LIMIT: Final = 1_000_000

RULES: Final[Mapping[Kind, Rule]] = MappingProxyType(
    {
        # Another transaction had the lock. Only the lease limits the tries. This is not an outage, so others continue.
        Kind.RETRY: Rule(_NO_LIMIT, 0.05, 1.0, GiveUp()),
        # The COMMIT may have succeeded. The next try can come soon, because it waits for the old session's row lock.
        Kind.UNCONFIRMED: Rule(_NO_LIMIT, 0.1, 2.0, GiveUp()),
        # One lost connection does not mean that the server is down. Three in a row do.
        Kind.RECONNECT: Rule(3, 0.1, 0.5, Pause()),
        Kind.BACK_OFF: Rule(1, 0.0, 0.0, Pause()),
        # Somebody has to change a setting. Until then, a pause saves the attempts of the events.
        Kind.CONFIGURATION: Rule(1, 0.0, 0.0, Pause()),
        Kind.DEFECT: Rule(1, 0.0, 0.0, Pause()),
        # The database will always refuse these values. The next event may be fine.
        Kind.DATA: Rule(1, 0.0, 0.0, GiveUp()),
    }
)
"""One rule for each kind of failure. A test checks that none is missing."""


def after(
    kind: Kind, *, tries: int, budget_left_s: float, lease_left_s: float, draining: bool, jitter: float
) -> Decision:
    """Decide what to do after try number `tries` (from 1) has failed with `kind`.

    `budget_left_s` is the rest of the caller's time limit, and `lease_left_s` that of the delivery's lease. `jitter` is
    a random number in [0, 1). During a drain, nothing is tried again: an event with an unknown outcome is not
    acknowledged, and its next delivery settles it.
    """
    rule = RULES[kind]
    if draining:
        return GiveUp()
    if tries >= rule.tries:
        return rule.then
    delay_s = min(rule.longest_s, rule.first_s * float(2 ** min(tries - 1, 16))) * (0.5 + jitter / 2)
    if delay_s + CALL_MIN_S > min(budget_left_s, lease_left_s):
        return GiveUp()
    return Again(delay_s)


def blame(failure: NotCommitted) -> Kind:
    """Return the kind of a group's failure. It is DATA if one of the events may be the cause.

    A trigger on the receiver's tables can raise any number for one event, as a handler's statement can.
    """
    if failure.kind is Kind.BACK_OFF and failure.stage is Stage.WORKING and failure.errno is not None:
        return classify_application(failure.errno)
    return failure.kind


def call_budget(*, budget_left_s: float, lease_left_s: float) -> float:
    """Return the time limit for the next try in seconds: at most 5, and within the lease and the caller's limit."""
    return min(CALL_S, budget_left_s, lease_left_s)


def probe_delay(probes: int, *, jitter: float) -> float:
    """Return the seconds until the next test of the database.

    A maximum doubles from 2 to 30 s. The result is random, between half of it and all of it.
    """
    return min(PROBE_LONGEST_S, PROBE_FIRST_S * float(2 ** min(probes, 16))) * (0.5 + jitter / 2)


def group_size(before: int, calls: int, took_s: float, *, most: int) -> int:
    """Return the size of the next groups, after so many calls of the handler took `took_s` together."""
    return max(1, min(most, 2 * before, int(GROUP_S * calls / max(took_s, 1e-6))))


def longest_wait(lease_left_s: float) -> float:
    """Return for how many seconds an event may wait, so that its transaction still ends within the lease."""
    return max(lease_left_s - CALL_S - 1, lease_left_s / 10)
