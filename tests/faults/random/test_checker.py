"""The invariants that no mutant violates, each on rows that no receiver has written."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.support.chaos.checker import violations
from tests.support.chaos.history import UNCONFIRMED, Call, History, InboxRow, Orders, Snapshot, Told, ViewRow
from tests.support.wire.events import an_event
from toxiproxy import Entry, Journal, Point

EVENT = an_event(1)
OTHER = an_event(2)
VIEW = ViewRow(EVENT.task_version, EVENT.event_id, EVENT.state, EVENT.result, 1)
EMPTY = Snapshot(frozenset(), {}, {}, {})
STORED = Snapshot(
    acknowledged=frozenset({EVENT.event_id}),
    inbox={EVENT.event_id: InboxRow(EVENT.text, EVENT.sha256, applied=True)},
    views={EVENT.task_id: VIEW},
    effects={EVENT.task_id: 1},
)


def connection(*steps: str) -> list[Entry]:
    """What a proxy sees of a connection. `error` and `lost OK` are answers, everything else is a command."""
    journal, open_now = Journal(), False
    for step in steps:
        if step == "error":
            journal.write(1, Point.ERROR)
        elif step in {"OK", "lost OK"}:
            journal.write(1, Point.COMMIT_OK, fired="DropCommitOk" if step == "lost OK" else None)
        else:
            commits = step == "COMMIT" and open_now
            journal.write(1, Point.COMMIT if commits else Point.COMMAND, command=step, in_transaction=open_now)
            open_now = step not in {"SET", "COMMIT", "ROLLBACK"}
    return list(journal)


STORING = ("SET", "INSERT", "INSERT", "COMMIT")
RIGHT = History(
    sent={EVENT.event_id: EVENT.text},
    snapshots=[EMPTY, STORED],
    told=[Told(UNCONFIRMED, EVENT.event_id), Told("event applied", EVENT.event_id)],
    ended={EVENT.task_id: (EVENT.task_version, EVENT.state)},
    accepted=frozenset({EVENT.task_id}),
    connections=[
        connection(*STORING, "OK", *STORING[1:], "lost OK"),
        connection("SET", "INSERT", "error", "ROLLBACK", *STORING[1:], "OK"),
        connection(*STORING, "OK", "SELECT", "COMMIT", "OK"),  # a group of known events
    ],
    # The task of an even order is idempotent.
    calls=[Call("order-1", "a", "FAILED"), Call("order-1", "b", None), *(Call("order-2", one, None) for one in "cd")],
)


def test_a_right_run_violates_nothing() -> None:
    assert violations(RIGHT) == {}


@pytest.mark.parametrize(
    ("history", "invariant"),
    [
        (replace(RIGHT, sent={}), "nothing_invented"),
        (replace(RIGHT, sent={EVENT.event_id: OTHER.text}), "nothing_invented"),
        (replace(RIGHT, snapshots=[STORED, EMPTY, STORED]), "nothing_taken_back"),
        (replace(RIGHT, told=[Told(UNCONFIRMED, OTHER.event_id)]), "doubt_is_resolved"),
        (replace(RIGHT, told=[Told("event applied", EVENT.event_id)] * 2), "nothing_doubled"),
        (replace(RIGHT, ended={EVENT.task_id: (EVENT.task_version + 1, EVENT.state)}), "every_end_has_its_event"),
        (replace(RIGHT, orders=Orders({1}, tasks={EVENT.task_id: "order-1"})), "committed_orders_have_their_tasks"),
        (replace(RIGHT, orders=Orders(tasks={EVENT.task_id: "order-5"})), "other_orders_have_no_tasks"),
        (replace(RIGHT, calls=[*RIGHT.calls, Call("order-1", "e", "SUCCEEDED")]), "only_idempotent_tasks_run_again"),
        (replace(RIGHT, calls=[Call("ship-2", one, "UNKNOWN") for one in "ab"]), "only_idempotent_tasks_run_again"),
        (replace(RIGHT, ended={}), "every_end_has_its_event"),
        (replace(RIGHT, accepted=frozenset()), "every_end_has_its_event"),
        (replace(RIGHT, connections=[connection(*STORING, "lost OK", "INSERT")]), "doubt_ends_its_connection"),
        (replace(RIGHT, connections=[connection(*STORING, "error", "ROLLBACK")]), "doubt_ends_its_connection"),
        (replace(RIGHT, connections=[connection("SET", "COMMIT")]), "only_whole_transactions_are_committed"),
        (replace(RIGHT, connections=[connection("INSERT", "COMMIT")]), "only_whole_transactions_are_committed"),
        (
            replace(RIGHT, connections=[connection("SELECT", "COMMIT", "OK", "INSERT", "COMMIT")]),
            "only_whole_transactions_are_committed",
        ),
        (
            replace(RIGHT, connections=[connection("SELECT", "error", "COMMIT")]),
            "only_whole_transactions_are_committed",
        ),
        (
            replace(RIGHT, connections=[connection("INSERT", "INSERT", "error", "INSERT", "COMMIT")]),
            "only_whole_transactions_are_committed",
        ),
    ],
)
def test_a_wrong_run_is_found_by_its_invariant(history: History, invariant: str) -> None:
    assert invariant in violations(history)
