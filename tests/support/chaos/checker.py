"""The invariants of a run, each a function from a `History` to the sentences that say what is wrong. No I/O.

A run is right if no invariant has anything to say. `tests/faults/random/test_mutants.py` shows that each mistake that
receivers commonly make is found by the invariant named there.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from itertools import pairwise
from types import MappingProxyType
from typing import TYPE_CHECKING, Final

from tests.support.chaos.orders import FIRST, QUIET, SECOND, is_idempotent
from tests.support.chaos.vices import LIMIT_S, OVERDUE, VICES, vice_of
from toxiproxy import Point

if TYPE_CHECKING:
    from orbit.protocol.events.event import Event
    from tests.support.chaos.history import Attempt, Call, History, Snapshot

Invariant = Callable[["History"], Iterator[str]]

_SAID: Final = {"SUCCEEDED": None, "FAILED": "UNLUCKY", "UNKNOWN": "HANDLER_RAISED"}
"""The code that Orbit must have for each outcome that a function has noted."""
_OF_FAULTS: Final = {"LEASE_LOST", "WORKER_STOPPED", "HANDLER_NOT_CALLED", OVERDUE}
"""What a worker may report instead if a fault has hit it."""


def nothing_lost(history: History) -> Iterator[str]:
    """In the end, every event is in the inbox, and its delivery is acknowledged."""
    for event_id in history.sent:
        if event_id not in history.final.inbox:
            yield f"event {event_id} is not in the inbox"
        elif event_id not in history.final.acknowledged:
            yield f"event {event_id} is not acknowledged"


def nothing_doubled(history: History) -> Iterator[str]:
    """In every snapshot, each event of the inbox has had its effect exactly once."""
    for snapshot in history.snapshots:
        applied = Counter(event.task_id for event in _applied(history, snapshot))
        for task_id, count in snapshot.effects.items():
            if count > applied[task_id]:
                yield f"task {task_id}: {applied[task_id]} events had {count} effects"
        for task_id, view in snapshot.views.items():
            if view.applied_events > applied[task_id]:
                yield f"task {task_id}: {applied[task_id]} events updated the view {view.applied_events} times"
    told = Counter(line.event_id for line in history.told if line.message == "event applied")
    for event_id, count in told.items():
        if count > 1 + history.taken_back.get(event_id, 0):
            yield f"event {event_id} was reported as applied {count} times"


def no_row_missing(history: History) -> Iterator[str]:
    """In every snapshot, each applied event has its row in the user's table."""
    for applied, booked in _bookings(history):
        for event_id in applied - booked:
            yield f"event {event_id} was applied without the handler's row"


def no_row_doubled(history: History) -> Iterator[str]:
    """In every snapshot, the user's table has no second row of an event, and none of an event that was not applied."""
    for applied, booked in _bookings(history):
        for event_id in booked - applied:
            yield f"event {event_id} has too many rows of the handler"


def acknowledged_is_committed(history: History) -> Iterator[str]:
    """In every snapshot, an event that was acknowledged before is in the inbox."""
    for snapshot in history.snapshots:
        for event_id in snapshot.acknowledged - snapshot.inbox.keys() - history.taken_back.keys():
            yield f"event {event_id} was acknowledged before it was committed"


def all_or_nothing(history: History) -> Iterator[str]:
    """In every snapshot, inbox, view and the user's own rows tell of the same events."""
    for snapshot in history.snapshots:
        newest: dict[str, Event] = {}
        for event in (history.event(row.event) for row in snapshot.inbox.values()):
            known = newest.get(event.task_id)
            if known is None or event.task_version > known.task_version:
                newest[event.task_id] = event
        applied = Counter(event.task_id for event in _applied(history, snapshot))
        for task_id in newest.keys() | snapshot.views.keys() | snapshot.effects.keys():
            event_of_view, view = newest.get(task_id), snapshot.views.get(task_id)
            if event_of_view is None:
                yield f"task {task_id} has a view or an effect, but no event in the inbox"
            elif view is None:
                yield f"task {task_id} has an event in the inbox, but no view"
            elif view[:4] != (
                event_of_view.task_version,
                event_of_view.event_id,
                event_of_view.state,
                event_of_view.result,
            ):
                yield f"task {task_id}: the view is not that of its newest event"
            elif view.applied_events < applied[task_id] or (
                event_of_view.handler != QUIET and snapshot.effects.get(task_id, 0) < applied[task_id]
            ):
                yield f"task {task_id}: an event of the inbox had no effect"


def nothing_invented(history: History) -> Iterator[str]:
    """Every event of the inbox was sent, byte for byte, and has the right digest."""
    for event_id, row in history.final.inbox.items():
        if history.sent.get(event_id) != row.event:
            yield f"event {event_id} was not sent like this"
        elif history.event(row.event).sha256 != row.sha256:
            yield f"event {event_id} has a wrong digest"


def nothing_taken_back(history: History) -> Iterator[str]:
    """What one snapshot has committed is in all later ones, and no view returns to an older version."""
    for before, after in pairwise(history.snapshots):
        for event_id, row in before.inbox.items():
            if after.inbox.get(event_id) != row and event_id not in history.taken_back:
                yield f"event {event_id} was committed, and later missing or different"
        for task_id, view in before.views.items():
            if view.last_event_id in history.taken_back:
                continue
            if task_id not in after.views or after.views[task_id].task_version < view.task_version:
                yield f"task {task_id}: the view went back"


def doubt_is_resolved(history: History) -> Iterator[str]:
    """Every event whose COMMIT got no answer is in the inbox in the end."""
    for event_id in history.in_doubt() - history.final.inbox.keys():
        yield f"event {event_id} stayed in doubt"


def doubt_ends_its_connection(history: History) -> Iterator[str]:
    """After a COMMIT whose OK has not reached the receiver, the receiver sends nothing more on this connection."""
    for connection in history.connections:
        committed, answered = False, True
        for entry in connection:
            if entry.point in {Point.COMMAND, Point.COMMIT} and not answered:
                yield f"thread {entry.thread_id}: {entry.command} was sent after a COMMIT without its OK"
            if entry.point is Point.COMMIT:
                committed = answered = False
            elif entry.point is Point.COMMIT_OK:
                committed, answered = True, entry.fired is None
            elif entry.point is Point.RELEASED:
                # A held OK has arrived. A held COMMIT has no OK yet.
                answered = committed


def only_whole_transactions_are_committed(history: History) -> Iterator[str]:
    """Each COMMIT ends an open transaction in which no statement has failed.

    If it has changed anything, it has at least two statements, for inbox and view. If a group only has known events,
    there is nothing to change, and one SELECT is enough.
    """
    for connection in history.connections:
        statements, changes, failed = 0, False, False
        for entry in connection:
            if entry.point is Point.COMMAND:
                if entry.command == "COMMIT":
                    yield f"thread {entry.thread_id}: COMMIT was sent without a transaction"
                if entry.in_transaction is False:
                    statements, changes, failed = 0, False, False
                statements += 2 if entry.command == "MULTI" else 1  # such a text has at least two
                changes = changes or entry.command != "SELECT"
            elif entry.point is Point.ERROR:
                failed = True
            elif entry.point is Point.COMMIT and (failed or (changes and statements < 2)):
                what = "a statement that failed" if failed else f"{statements} statements"
                yield f"thread {entry.thread_id}: COMMIT was sent after {what}"


def every_end_has_its_event(history: History) -> Iterator[str]:
    """Every accepted task has ended, nobody else's has, and there is an event for each end."""
    for task_id in history.accepted ^ history.ended.keys():
        yield f"task {task_id} was {'accepted, but has not ended' if task_id in history.accepted else 'not submitted'}"
    ends = {(event.task_id, event.task_version): event.state for event in map(history.event, history.sent.values())}
    for task_id, (version, state) in history.ended.items():
        if ends.get((task_id, version)) != state:
            yield f"task {task_id} is {state}, but there is no event about it"


def committed_orders_have_their_tasks(history: History) -> Iterator[str]:
    """In the end, each committed order has one task of each type, and each of them has had an effect."""
    keys = Counter(history.orders.tasks.values())
    for key in (f"{kind}{number}" for number in history.orders.committed for kind in (FIRST, SECOND)):
        if keys[key] != 1:
            yield f"{key} has {keys[key]} tasks"
    for task_id, key in history.orders.tasks.items():
        if not history.final.effects.get(task_id):
            yield f"{key} has no result"


def other_orders_have_no_tasks(history: History) -> Iterator[str]:
    """An order that was rolled back, or whose COMMIT did not happen, has no task."""
    for key in history.orders.tasks.values():
        if int(key.rpartition("-")[2]) not in history.orders.committed | history.orders.taken_back:
            yield f"{key} has a task, but its order was not committed"


def only_idempotent_tasks_run_again(history: History) -> Iterator[str]:
    """A task that is not idempotent runs once. Calls that raise WorkerFailure have no effect and do not count."""
    for key, count in Counter(call.key for call in history.calls if call.said != "FAILED").items():
        if count > 1 and not is_idempotent(key):
            yield f"{key} is not idempotent, but ran {count} times"


def attempts_end_with_their_own_cause(history: History) -> Iterator[str]:
    """With processes, each attempt ends by what its own function did, unless a fault has hit its own worker.

    So no task needs a review because of its neighbour. And no fault explains a crash of a task that behaves.
    """
    for attempt, call, hit in history.attempts():
        if not ended_by_itself(attempt, call) and not _had_no_time(attempt, call):
            vice = call and vice_of(call.key)
            own = {_SAID[call.said]} if call and call.said else {vice.cause.code} if vice and vice.cause else set()
            if not hit or {cause.code for cause in attempt.causes} - own - _OF_FAULTS:
                yield f"{call or attempt.attempt_id} is {attempt.outcome} with {set(attempt.causes)}; hit: {hit}"


def _had_no_time(attempt: Attempt, call: Call | None) -> bool:
    """On a busy machine, the short limit of a task that is meant to hang can pass before a child calls it."""
    codes = {cause.code for cause in attempt.causes}
    return call is None and attempt.limit_s == LIMIT_S and codes == {"HANDLER_NOT_CALLED"}


def every_vice_has_struck(history: History) -> Iterator[str]:
    """With processes, each way to misbehave has ended an attempt at least once."""
    if history.children is not None:
        struck = {vice_of(call.key) for one, call, _ in history.attempts() if call and ended_by_itself(one, call)}
        yield from (f"no task {vice.act.__name__}" for vice in VICES if vice not in struck)


def spoiled_children_get_no_task(history: History) -> Iterator[str]:
    """A child whose task has hung or leaked is replaced."""
    spoiled: dict[tuple[int, int], str] = {}
    for call in history.calls if history.children is not None else ():
        if (child := (call.worker, call.process)) in spoiled:
            yield f"{call.key} ran in the child of {spoiled[child]}"
        if vice_of(call.key) is not None:
            spoiled[child] = call.key


def no_attempt_outlives_its_lease(history: History) -> Iterator[str]:
    """With processes, nothing of an attempt still runs when the next begins, also after a time limit or a crash."""
    for call in history.calls:
        if not call.alone:
            yield f"{call.key}: attempt {call.attempt_id} began while an earlier one was running"


def nobody_survives_its_worker(history: History) -> Iterator[str]:
    """The fork server, the children and their programs end with their worker, however it ends."""
    if history.children is not None:
        yield from history.children.survivors


def ended_by_itself(attempt: Attempt, call: Call | None) -> bool:
    """Whether Orbit has what the function did. Of a task that misbehaves, a late report may have the cause."""
    if call is None:
        return False
    if (vice := vice_of(call.key)) is not None and vice.cause is not None:
        return attempt.outcome in {"UNKNOWN", "LEASE_EXPIRED"} and vice.cause in attempt.causes
    return attempt.outcome == call.said and {cause.code for cause in attempt.causes} == {_SAID[attempt.outcome]}


INVARIANTS: Final[Mapping[str, Invariant]] = MappingProxyType(
    {
        one.__name__: one
        for one in (
            nothing_lost,
            nothing_doubled,
            no_row_missing,
            no_row_doubled,
            acknowledged_is_committed,
            all_or_nothing,
            nothing_invented,
            nothing_taken_back,
            doubt_is_resolved,
            doubt_ends_its_connection,
            only_whole_transactions_are_committed,
            every_end_has_its_event,
            committed_orders_have_their_tasks,
            other_orders_have_no_tasks,
            only_idempotent_tasks_run_again,
            attempts_end_with_their_own_cause,
            every_vice_has_struck,
            spoiled_children_get_no_task,
            no_attempt_outlives_its_lease,
            nobody_survives_its_worker,
        )
    }
)


def violations(history: History) -> dict[str, list[str]]:
    """What each violated invariant says, by its name. Empty if the run was right."""
    found = {name: sorted(set(invariant(history))) for name, invariant in INVARIANTS.items()}
    return {name: said for name, said in found.items() if said}


def _bookings(history: History) -> Iterator[tuple[Counter[str], Counter[str]]]:
    for snapshot in history.snapshots:
        if snapshot.bookings is not None:
            with_function = (event for event in _applied(history, snapshot) if event.handler != QUIET)
            yield Counter(event.event_id for event in with_function), Counter(snapshot.bookings)


def _applied(history: History, snapshot: Snapshot) -> Iterator[Event]:
    return (history.event(row.event) for row in snapshot.inbox.values() if row.applied)
