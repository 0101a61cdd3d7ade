"""The rules by which `receiver verify` checks one row of the inbox, and the problems that it can report. No I/O.

A correct view has the version, state and result of the task's newest event, names that event in `last_event_id`, and
counts the applied events in `applied_events`.

Two SHA-256 digests occur. That of the whole text shows whether a row was changed. That of the result alone
(`result_sha256`) serves to compare an event with a view, even after `receiver prune` has removed the event's result.
"""

from __future__ import annotations

import hashlib
from enum import StrEnum
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec
from msgspec import UNSET, Raw, Struct, UnsetType

from orbit.protocol.errors import InvalidValue
from orbit.protocol.events.event import RESULT_EVENT_TYPES
from orbit.protocol.json.values import parse_counter, parse_id
from receiver.core.inbox.outcome import Outcome
from receiver.core.records.body import BodyState, classify_body

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from receiver.core.records.quarantine import QuarantinedIds


class Problem(StrEnum):
    """All problems that `receiver verify` can find. docs/reference/stored-events.md says what to do about each."""

    EVENT_CHANGED = "event_changed"
    """The text of a stored event does not match its digest."""
    EVENT_FOREIGN = "event_foreign"
    """A row of the inbox is not an event that a receiver has stored, or somebody has changed its id."""
    EVENT_MISSING = "event_missing"
    """The inbox does not have the event from which a view was updated."""
    APPLIED_WRONG = "applied_wrong"
    """An event is marked as not applied, although the view has it."""
    VIEW_MISSING = "view_missing"
    """The inbox has an event of a task without a view."""
    VIEW_OLD = "view_old"
    """The inbox has a newer event than the view."""
    VIEW_WRONG = "view_wrong"
    """The view differs from its own last event."""
    VERSION_TWICE = "version_twice"
    """The inbox has an event with the version of the view, but the view was updated from another event."""
    COUNT_WRONG = "count_wrong"
    """The view counts more or fewer events than the inbox has."""
    EVENT_REFUSED = "event_refused"
    """An event of the quarantine waits for an operator. What is stored of its task may be wrong."""
    NOT_STORED = "not_stored"
    """Orbit does not deliver an event any more, but the inbox does not have it."""
    VIEW_AHEAD = "view_ahead"
    """Orbit does not have the event of a view, and its retention does not explain that."""
    VIEW_DIFFERS = "view_differs"
    """A view differs from Orbit's copy of its event."""
    TWO_ENDS = "two_ends"
    """A task that had ended got a later result, because Orbit's database was restored."""
    TASK_LOST = "task_lost"
    """The outbox has a task as submitted, but it has no result, and Orbit does not have it."""
    NOT_COMPARED = "not_compared"
    """A comparison with Orbit was impossible, as without tasks:read, or during a restore."""


_FINAL_STATES: Final = frozenset({"SUCCEEDED", "FAILED", "CANCELLED"})

REPAIRABLE: Final = frozenset(
    {Problem.APPLIED_WRONG, Problem.VIEW_MISSING, Problem.VIEW_OLD, Problem.VIEW_WRONG, Problem.COUNT_WRONG}
)


class Scope(NamedTuple):
    consumer_name: str
    queue_id: str


class View(NamedTuple):
    task_id: str
    task_version: int
    last_event_id: str
    state: str
    result_sha256: str | None
    applied_events: int


class EventContent(Struct, frozen=True):
    """The members of a stored event that its view also has. The repr must not be logged, because it has the result."""

    event_id: str
    event_type: str
    queue_id: str
    task_id: str
    task_version: str
    state: str
    result: Raw | UnsetType = UNSET
    result_sha256: str | UnsetType = UNSET

    @property
    def version(self) -> int:
        return int(self.task_version)

    @property
    def result_text(self) -> str | None:
        """The result as it is written in the event. The stored text is canonical, so the view has the same."""
        return None if self.result is UNSET else bytes(self.result).decode()

    @property
    def result_digest(self) -> str | None:
        """The digest of the result. A pruned event still has it."""
        if self.result is not UNSET:
            return hashlib.sha256(self.result).hexdigest()
        return None if self.result_sha256 is UNSET else self.result_sha256

    def differing_columns(self, view: View) -> list[str]:
        equal = {
            "task_version": self.version == view.task_version,
            "state": self.state == view.state,
            "result": self.result_digest == view.result_sha256,
        }
        return [name for name, same in equal.items() if not same]


class InboxRow(NamedTuple):
    """A row of the inbox. `content` is None if the text is not a result event with the row's id and queue.

    `intact` is true if the text matches its digest, and `pruned` if `receiver prune` has stripped the result.
    `id_in_text` is the event id in the text, and is only set if it differs from the row's `event_id`.
    """

    event_id: str
    applied: bool
    intact: bool
    content: EventContent | None
    pruned: bool = False
    id_in_text: str | None = None


class Fault(NamedTuple):
    """One problem and where it is. `detail` never contains the content of an event.

    Three fields are for `receiver rebuild-view`: `stored` is the row of the inbox, `view` is the view as it was read,
    and `counted` is the number to which the command sets the view's `applied_events` for COUNT_WRONG.
    """

    problem: Problem
    detail: str
    task_id: str | None = None
    event_id: str | None = None
    delivery_id: str | None = None
    stored: InboxRow | None = None
    view: View | None = None
    counted: int = 0
    key: str | None = None


_content_decoder: Final = msgspec.json.Decoder(EventContent)


def parse_inbox_row(scope: Scope, event_id: str, text: str, sha256: str, applied: int) -> InboxRow:
    """Read a row of the inbox from its columns. A damaged text raises no error, but gives a row without `content`."""
    data = text.encode()
    content: EventContent | None
    id_in_text: str | None = None
    try:
        content = _content_decoder.decode(data)
        parse_id(content.event_id, "event_id")
        parse_id(content.task_id, "task_id")
        parse_counter(content.task_version, "task_version")
    except (msgspec.MsgspecError, InvalidValue):
        content = None
    if content is not None and content.event_id != event_id:
        id_in_text, content = content.event_id, None
    if content is not None and (content.queue_id != scope.queue_id or content.event_type not in RESULT_EVENT_TYPES):
        content = None
    body = classify_body(text, sha256)
    return InboxRow(
        event_id, bool(applied), body is not BodyState.CHANGED, content, body is BodyState.PRUNED, id_in_text
    )


def is_repairable(fault: Fault) -> bool:
    """Return whether the inbox has what is needed to repair a view.

    A pruned event has no result to write, so it can only repair a view that still has the right result.
    """
    if fault.problem not in REPAIRABLE:
        return False
    stored = fault.stored
    if fault.problem is Problem.COUNT_WRONG or stored is None or stored.content is None or not stored.pruned:
        return True
    return fault.view is not None and fault.view.result_sha256 == stored.content.result_digest


def is_contested(fault: Fault, refused: Iterable[QuarantinedIds]) -> bool:
    """Return whether a refused event contradicts what the inbox has, so that a view must not be written from it.

    If somebody changes a stored event together with its digest, the row looks right. The original event is then refused
    as a conflict when Orbit sends it again. A rebuild would overwrite the right view with the changed event.
    """
    return any(
        (fault.task_id is not None and fault.task_id == refusal.task_id)
        or (fault.event_id is not None and fault.event_id in {refusal.event_id, refusal.recorded_event_id})
        for refusal in refused
        # An event for which only the application's handler has failed contradicts nothing.
        if refusal.reason != Outcome.HANDLER_FAILED
    )


def check_row(stored: InboxRow, views: Mapping[str, View]) -> Fault | None:
    """Return what is wrong with a row of the inbox, or with the view of its task as far as this row shows it.

    Receivers may be storing events meanwhile, so `views` must have been read after the row. A correct view can then be
    newer than the row, but never older.
    """
    content = stored.content
    if not stored.intact:
        task_id = None if content is None else content.task_id
        return Fault(Problem.EVENT_CHANGED, "the stored text does not match its digest", task_id, stored.event_id)
    if content is None:
        detail = "the row is not a result event with this id and queue"
        if stored.id_in_text is not None:
            detail = f"the row has this id, but its text has the id {stored.id_in_text}"
        return Fault(Problem.EVENT_FOREIGN, detail, event_id=stored.event_id)
    view = views.get(content.task_id)
    difference = _compare_with_view(stored, content, view)
    if difference is None:
        return None
    # `counted` only matters for COUNT_WRONG. This row and the view's last event prove that at least two were applied.
    return Fault(*difference, task_id=content.task_id, event_id=stored.event_id, stored=stored, view=view, counted=2)


def _compare_with_view(stored: InboxRow, content: EventContent, view: View | None) -> tuple[Problem, str] | None:
    if view is None:
        # Only an applied event proves that there should be a view. `receiver prune` can leave an event that was not
        # applied without one.
        return (Problem.VIEW_MISSING, "the task has no view") if stored.applied else None
    if view.last_event_id == stored.event_id:
        return _check_last_event(stored, content.differing_columns(view))
    if content.version > view.task_version:
        return Problem.VIEW_OLD, f"the view has version {view.task_version}, and this event {content.version}"
    if content.version == view.task_version:
        return Problem.VERSION_TWICE, f"the view has version {content.version} from event {view.last_event_id}"
    return _check_earlier_event(content, view) if stored.applied else None


def _check_earlier_event(content: EventContent, view: View) -> tuple[Problem, str] | None:
    # This event and the view's last one were both applied, so the count must be at least 2.
    if view.applied_events == 1:
        return Problem.COUNT_WRONG, "the view counts 1 event, but the inbox has more that were applied"
    if content.state in _FINAL_STATES:
        return Problem.TWO_ENDS, f"the task had ended as {content.state}, and later became {view.state}"
    return None


def _check_last_event(stored: InboxRow, differing_columns: list[str]) -> tuple[Problem, str] | None:
    if differing_columns:
        return Problem.VIEW_WRONG, f"the view differs from its last event: {', '.join(differing_columns)}"
    return (
        None if stored.applied else (Problem.APPLIED_WRONG, "the event is marked as not applied, but the view has it")
    )
