"""Chooses the `Origin` from which the tasks that an `exactly_once` function sends get their keys. No I/O.

A replay calls the function again, and must not send those tasks a second time.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.protocol.http.tasks import LABELS_MAX
from receiver.core.handler.guard import NotAllowed
from receiver.core.handler.origin import ORIGIN, REPLAYED_TASK, Origin

if TYPE_CHECKING:
    from collections.abc import Mapping

    from receiver.receipts.runs import Run

_ORIGIN_LABEL: Final = "handed_back"
"""Has the hand-back's `Origin`. If its function has run before a restore, the keys of its tasks follow from that."""
_NO_ROOM: Final = (
    f"a replay cannot run this exactly_once task again, because it has {LABELS_MAX} labels; put its rows back by hand,"
    " and discard this result"
)


def with_origin_label(labels: Mapping[str, str]) -> dict[str, str]:
    """Return the labels for a task that is submitted again. Raises NotAllowed.

    Call it in the result function of the task's hand-back.
    """
    origin = ORIGIN.get()
    assert origin is not None
    with_origin = {**labels, _ORIGIN_LABEL: f"{origin.reader} {origin.event_id}"}
    if len(with_origin) <= LABELS_MAX:
        return with_origin
    if REPLAYED_TASK.get() is not None:
        raise NotAllowed(_NO_ROOM)
    return dict(labels)


def origin_of(run: Run) -> Origin:
    if (of_hand_back := run.context.labels.get(_ORIGIN_LABEL)) is not None:
        reader, _, event_id = of_hand_back.rpartition(" ")
        return Origin(reader, event_id)
    return Origin("exactly_once", f"{run.task_key}\n{run.scope}")  # stored keys depend on these texts
