"""Triggers of whoever runs the database: they may add to what happens, and change no verdict of the Store."""

from __future__ import annotations

import itertools
from typing import TYPE_CHECKING

import pytest

from orbit.mysql.errors import Kind, NotCommitted
from orbit.mysql.statement import Statement
from receiver.core.inbox.outcome import Applied, EventConflict, VersionConflict
from receiver.core.inbox.record import record_of
from receiver.core.inbox.statements import ADVANCE_VIEW, NOT_NEWER
from tests.support.receiver.fixtures.database import NAME, ReceiverDatabase
from tests.support.wire.events import QUEUE, an_event, an_id

if TYPE_CHECKING:
    from orbit.mysql.statement import Parameter
    from orbit.protocol.events.event import Event
    from receiver.core.inbox.store import Store

pytestmark = pytest.mark.older_mysql

BODIES = {
    "variable": "SET @seen = NEW.queue_id",
    "insert-id": "SET @seen = LAST_INSERT_ID(3)",
    "audit-row": "INSERT INTO audit (note) VALUES ('x'), ('y')",
    "other-rows": "UPDATE audit SET note = CONCAT(note, 'z')",
    "call": "CALL note_it()",
}
BEFORE_BODIES = {
    # As whoever adds a column wants it: an untouched row of ours is then a changed row for MySQL.
    "own-column": "SET NEW.noted = COALESCE(NEW.noted, 0) + 1",
}

FIRST = Applied(applied=True, duplicate=False)
STALE = Applied(applied=False, duplicate=False)
KNOWN = Applied(applied=True, duplicate=True)


@pytest.mark.long
@pytest.mark.parametrize("time", ["BEFORE INSERT", "AFTER INSERT", "BEFORE UPDATE", "AFTER UPDATE"])
@pytest.mark.parametrize("table", ["receiver_inbox", "receiver_task_views"])
async def test_no_trigger_changes_a_verdict(receiver: ReceiverDatabase, table: str, time: str) -> None:
    await receiver.sql("CREATE TABLE audit (id BIGINT AUTO_INCREMENT PRIMARY KEY, note TEXT)")
    await receiver.sql("INSERT INTO audit (note) VALUES ('a'), ('b'), ('c')")
    await receiver.sql(
        "CREATE PROCEDURE note_it() BEGIN INSERT INTO audit (note) VALUES ('p'); SELECT 1 INTO @seen; END"
    )
    await receiver.sql(f"ALTER TABLE {table} ADD COLUMN noted INT NULL")
    store = receiver.store()
    for name, body in (BODIES | (BEFORE_BODIES if time.startswith("BEFORE") else {})).items():
        print(name)  # a failure shows the last one
        await receiver.sql(f"CREATE TRIGGER noting {time} ON {table} FOR EACH ROW {body}")
        await assert_every_verdict(receiver, store)
        for statement in ("DROP TRIGGER noting", "DELETE FROM receiver_inbox", "DELETE FROM receiver_task_views"):
            await receiver.sql(statement)


async def assert_every_verdict(receiver: ReceiverDatabase, store: Store) -> None:
    assert await store.apply(an_event(1, version=4)) == FIRST
    assert await store.apply(an_event(2, version=5)) == FIRST
    assert await store.apply(an_event(3, version=3)) == STALE
    kept = await receiver.view()
    assert (kept["task_version"], kept["last_event_id"], kept["applied_events"]) == (5, an_id(2), 2)

    for _ in range(2):
        with pytest.raises(VersionConflict):
            await store.apply(an_event(4, version=5))
    with pytest.raises(EventConflict):
        await store.apply(an_event(2, version=5, result="other"))
    assert await store.apply(an_event(2, version=5)) == KNOWN
    assert await store.apply(an_event(3, version=3)) == Applied(applied=False, duplicate=True)
    assert await receiver.applied_flags() == {an_id(1): 1, an_id(2): 1, an_id(3): 0}

    await receiver.sql("DELETE FROM receiver_inbox WHERE event_id = %s", an_id(2))
    assert await store.apply(an_event(2, version=5)) == KNOWN
    assert await receiver.applied_flags() == {an_id(1): 1, an_id(2): 1, an_id(3): 0}
    assert await receiver.view() == kept


async def test_a_triggers_own_range_error_is_no_verdict(receiver: ReceiverDatabase) -> None:
    await receiver.sql(
        "CREATE TRIGGER broken BEFORE UPDATE ON receiver_task_views FOR EACH ROW"
        " SET NEW.applied_events = 0 - NEW.applied_events"
    )
    store = receiver.store()
    assert await store.apply(an_event(1, version=1)) == FIRST
    with pytest.raises(NotCommitted) as raised:
        await store.apply(an_event(2, version=2))
    assert (raised.value.errno, raised.value.kind) == (NOT_NEWER, Kind.DATA)
    assert await receiver.applied_flags() == {an_id(1): 1}


async def test_the_guard_holds_at_every_size_of_version(receiver: ReceiverDatabase) -> None:
    for version in (1, 2, 2**63 - 1, 2**63, 2**64 - 2, 2**64 - 1):
        store = receiver.store(consumer_name=str(version))
        assert await store.apply(an_event(1, version=version)) == FIRST
        with pytest.raises(VersionConflict):
            await store.apply(an_event(2, version=version))
        if version > 1:
            assert await store.apply(an_event(3, version=version - 1)) == STALE
        if version < 2**64 - 1:
            assert await store.apply(an_event(4, version=version + 1)) == FIRST
        (view,) = [one for one in await receiver.views() if one["consumer_name"] == str(version)]
        assert view["task_version"] == min(version + 1, 2**64 - 1)


async def test_many_views_are_advanced_by_one_statement_or_none_of_them(receiver: ReceiverDatabase) -> None:
    await receiver.sql("ALTER TABLE receiver_task_views ADD COLUMN noted INT NULL")
    await receiver.sql(
        "CREATE TRIGGER noting BEFORE UPDATE ON receiver_task_views FOR EACH ROW SET NEW.noted = RAND() * 999"
    )
    tasks = [an_id(number, kind="c") for number in range(4)]
    store, lane = receiver.store(), receiver.lane()
    await store.apply(an_event(1, task_id=tasks[1], version=5))
    await store.apply(an_event(2, task_id=tasks[2], version=5))

    async def advance(*events: Event) -> None:
        statement, values = _together(events)
        await lane.run(lambda tx: tx.execute(statement, values), budget_s=10)

    async def versions() -> dict[int, int]:
        return {tasks.index(view["task_id"]): view["task_version"] for view in await receiver.views()}

    fresh, advancing = an_event(3, task_id=tasks[0], version=1), an_event(4, task_id=tasks[1], version=6)
    for refused in (an_event(5, task_id=tasks[2], version=4), an_event(6, task_id=tasks[2], version=5)):
        for order in itertools.permutations((fresh, advancing, refused)):
            with pytest.raises(NotCommitted) as raised:
                await advance(*order)
            assert raised.value.errno == NOT_NEWER
    assert await versions() == {1: 5, 2: 5}
    await advance(fresh, advancing, an_event(7, task_id=tasks[3], version=1), an_event(8, task_id=tasks[3], version=2))
    assert await versions() == {0: 1, 1: 6, 2: 5, 3: 2}


def _together(events: tuple[Event, ...]) -> tuple[Statement, dict[str, Parameter]]:
    """The upsert of one view, written for several rows."""
    start, rest = ADVANCE_VIEW.text.split("VALUES ", 1)
    row, end = rest.split(" AS new", 1)
    names = tuple(f"{name}_{number}" for number in range(len(events)) for name in ADVANCE_VIEW.names)
    views = [record_of(event, consumer_name=NAME, queue_id=QUEUE).view for event in events]
    values: dict[str, Parameter] = {
        f"{name}_{number}": value for number, view in enumerate(views) for name, value in view.items()
    }
    return Statement(f"{start}VALUES {', '.join([row] * len(events))} AS new{end}", names), values
