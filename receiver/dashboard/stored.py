"""Read what the receiver's own tables have about an id or a key. A search shows this even while Orbit is down."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from orbit.sdk.task_ids import as_orbit_id
from receiver.core.observe.find import EventSummary, NoKeyIndex, find_events_by_key, summarize_event
from receiver.core.quarantine.rows import Quarantine
from receiver.core.records.body import classify_body
from receiver.core.records.outbox.rows import Outbox
from receiver.core.records.queries import Queries, TooLarge
from receiver.flows.problems import add_flow_progress, describe_progress
from receiver.flows.reading import FlowReader
from receiver.tracking.history import is_ref, key_of
from receiver.tracking.reader import QUERY_TIMEOUT_S

if TYPE_CHECKING:
    from receiver.core.quarantine.rows import QuarantineEntry
    from receiver.core.records.outbox.rows import OutboxEntry
    from receiver.core.records.queries import StoredEvent, View
    from receiver.dashboard.request import Connections
    from receiver.tracking.reader import Task


class EventRow(NamedTuple):
    """An event of the inbox, with its decoded fields."""

    stored: StoredEvent
    summary: EventSummary

    @classmethod
    def of(cls, stored: StoredEvent) -> EventRow:
        return cls(stored, summarize_event(stored))

    @property
    def body(self) -> str:
        """Whether its text is whole, pruned or changed."""
        return classify_body(self.stored.event, self.stored.sha256).value


@dataclass(slots=True)
class StoredRows:
    """What was found. `flow` is the progress of a chord, and `gap` says why the inbox was not searched by key."""

    task_id: str | None = None
    view: View | None = None
    last_event: EventSummary = field(default_factory=EventSummary)
    event: EventRow | None = None
    with_key: list[EventRow] = field(default_factory=list)
    refused: list[QuarantineEntry] = field(default_factory=list)
    outbox: list[OutboxEntry] = field(default_factory=list)
    flow: str = ""
    gap: str = ""

    def __bool__(self) -> bool:
        return any((self.view, self.event, self.with_key, self.refused, self.outbox, self.flow))


async def read_stored(connections: Connections, text: str, task: Task | None, *, has_orbit: bool) -> StoredRows:
    """Read the rows for a search text, and for the task that it has found. Raises NotCommitted. Safe to cancel.

    With `has_orbit`, Orbit helps to search an inbox that is too large to search by key.
    """
    settings, lanes = connections.settings, connections.lanes
    inbox = Queries(lanes, **settings.scope, budget_s=QUERY_TIMEOUT_S)
    flows = FlowReader(lanes, settings.credentials.queue_id, budget_s=QUERY_TIMEOUT_S)
    text = text.partition(":")[2] if is_ref(text) else text
    orbit_id = as_orbit_id(text)
    rows = StoredRows(task_id=orbit_id)
    if orbit_id:
        rows.view, event = await inbox.view(orbit_id), await inbox.event(orbit_id)
        rows.event = None if event is None else EventRow.of(event)
    # Several tasks can have one key, and `task` is only the last of them.
    if not rows and (task is None or key_of(task.facts) == text):
        outbox = Outbox(lanes, settings.credentials.queue_id, budget_s=QUERY_TIMEOUT_S)
        rows.outbox = await add_flow_progress(flows, await outbox.find_by_keys(text), members=True)
        try:
            events = await (
                find_events_by_key(inbox, connections.client, text) if has_orbit else inbox.events_with_key(text)
            )
            rows.with_key = [row for row in map(EventRow.of, reversed(events)) if row.summary.key == text]
        except TooLarge as error:
            rows.gap = str(error if has_orbit else NoKeyIndex("it gave no answer"))
    if rows.view is None and task is not None and (task_id := task.facts.task_id):
        rows.task_id, rows.view = task_id, await inbox.view(task_id)
    if rows.view is not None and (last_event := await inbox.event(rows.view.last_event_id)):
        rows.last_event = summarize_event(last_event)
    rows.refused = await Quarantine(lanes, **settings.scope).search(orbit_id, text)
    if task is None and not rows and (flow := await flows.find(text)):
        rows.flow = describe_progress(flow)
    return rows
