"""Chooses the `Origin` from which the tasks that an `exactly_once` function sends get their keys. No I/O.

A replay calls the function again, and must not send those tasks a second time.
"""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from orbit.protocol.http.tasks import LABELS_MAX
from receiver.core.context.origin import ORIGIN, Origin

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from receiver.receipts.runs import Run

_ORIGIN_LABEL: Final = "handed_back"
"""Has the hand-back's `Origin`. If its function has run before a restore, the keys of its tasks follow from that."""


def origin_label() -> dict[str, str]:
    """Return the label for a run that stands for a hand-back. Call it in the hand-back's result function."""
    origin = ORIGIN.get()
    assert origin is not None
    return {_ORIGIN_LABEL: f"{origin.reader} {origin.event_id}"}


def with_origin_label(labels: Mapping[str, str]) -> dict[str, str]:
    """Add that label if there is room. Without it, a replay holds the tasks that this one sends, for an operator."""
    with_origin = {**labels, **origin_label()}
    return with_origin if len(with_origin) <= LABELS_MAX else dict(labels)


@contextmanager
def as_own_task() -> Iterator[None]:
    """Enclose the building of the row for a hand-back's task, whose key is derived already.

    A replay calls the function instead of writing that row again, so the row must not count as following a result.
    """
    token = ORIGIN.set(None)
    try:
        yield
    finally:
        ORIGIN.reset(token)


def origin_of(run: Run) -> Origin:
    if (of_hand_back := run.context.labels.get(_ORIGIN_LABEL)) is not None:
        reader, _, event_id = of_hand_back.rpartition(" ")
        return Origin(reader, event_id)
    return Origin("exactly_once", f"{run.task_key}\n{run.scope}")  # stored keys depend on these texts
