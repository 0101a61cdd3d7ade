"""Decide how a delivery changes when a consumer says what has become of its event, without a lease. No SQL, no clock.

| the delivery is            | the event is owed  | stored               | given up  |
| -------------------------- | ------------------ | -------------------- | --------- |
| missing                    | held               | ACKED                | DISCARDED |
| missed; see `decide.gap`   | held, renumbered   | ACKED, renumbered    | DISCARDED |
| discarded by a person      |                    | ACKED, renumbered    |           |
| ACKED                      |                    | see `_stored`        | DISCARDED |
| unfinished                 |                    | ACKED                | as `delivery.discard` says |

A **held** delivery waits as after a release with a delay, so that the replay that has asked for it can store its event
in order. If the replay fails or dies, the delivery is then sent like any other.

A checkpoint of acknowledged events never returns to a delivery that it has found finished. So such a delivery is
**renumbered** when it matters again: it keeps its id, and moves behind all others.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import TYPE_CHECKING

from orbit.protocol.errors import ApiError
from orbit.protocol.http.tasks import DeliveryState
from orbit.server.decide.delivery import OVER, discard

if TYPE_CHECKING:
    from orbit.server.decide.delivery import Facts


class Edit(Enum):
    KEEP = auto()
    UPDATE = auto()
    RENUMBER = auto()


def edit_for(facts: Facts, wanted: DeliveryState, cause: str | None, *, after_discard: bool, is_missed: bool) -> Edit:
    """Return how an existing delivery gets the wanted state. PENDING stands for an owed event."""
    if wanted is DeliveryState.ACKED:
        return _stored(facts, cause, after_discard=after_discard)
    if wanted is DeliveryState.PENDING:
        return Edit.RENUMBER if is_missed else Edit.KEEP
    if is_missed or facts.state is DeliveryState.ACKED:
        return Edit.UPDATE
    try:
        return Edit.UPDATE if discard(facts) else Edit.KEEP
    except ApiError:
        return Edit.KEEP


def _stored(facts: Facts, cause: str | None, *, after_discard: bool) -> Edit:
    if facts.state not in OVER:
        return Edit.UPDATE
    # If the consumer had given up an acknowledged event, its checks may have passed over it.
    is_news = (after_discard and not facts.discard_reported) or cause not in {None, facts.cause}
    is_known = facts.state is DeliveryState.ACKED and not is_news
    return Edit.KEEP if is_known else Edit.RENUMBER
