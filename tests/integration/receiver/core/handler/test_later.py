"""`execute_later`, and the round trips that it and lists take. tests/support/differential compares their rows."""

import asyncio
import inspect
import traceback
from contextlib import suppress
from datetime import datetime, timedelta, timezone

import pytest
from sqlalchemy import text
from sqlalchemy.exc import IntegrityError

from orbit.error_numbers import DEADLOCK, LOCK_WAIT_TIMEOUT
from orbit.mysql.errors import NotCommitted
from orbit.mysql.times import LaneTimes
from orbit.mysql.transaction import JOINED_BYTES
from receiver import testing
from receiver.core.context.encryption_scope import note_decrypted
from receiver.core.handler.sql.guard import NotAllowed
from receiver.core.inbox.calls.run import HandlerCalls
from receiver.core.inbox.outcome import HandlerFailed
from receiver.core.inbox.unchecked import UncheckedStore
from receiver.core.quarantine.refusal import RefusedEvent
from tests.support.database.admin import session
from tests.support.database.router import router
from tests.support.differential.values import BAD_UPDATES, FAILING_UPDATE, GOOD_UPDATES, at_each_position
from tests.support.receiver.fixtures.database import NAME, PATIENT, KnownWriter
from tests.support.receiver.fixtures.notes_table import BUDGET_S, Note, add, apply, apply_together, event_of, notes
from tests.support.timeouts import time_out, turns
from tests.support.wire.events import QUEUE
from toxiproxy import MySQLProxy

pytestmark = [pytest.mark.lowest, pytest.mark.older_mysql, pytest.mark.usefixtures("lane")]

ADD = "INSERT INTO notes SET name = :name"  # in this form, a list cannot become one statement
RENAME = "UPDATE notes SET name = :new WHERE name = :old"
TOUCH = "UPDATE notes SET name = name WHERE name = :name"
EVENTS = FIRST, SECOND, THIRD = [event_of(number) for number in (1, 2, 3)]


@pytest.fixture(params=["async", pytest.param("plain", marks=pytest.mark.long)])
def kind(request):
    """A decorator that leaves an async handler as it is, or makes it plain. The handler may only await `answer`."""

    def as_plain(function):
        def plain(tx, event):
            with pytest.raises(StopIteration):
                function(tx, event).send(None)

        return plain

    return as_plain if request.param == "plain" else lambda function: function


async def answer(value):
    return await value if inspect.isawaitable(value) else value


def line_with(marker, function):
    lines, first = inspect.getsourcelines(function)
    return next(f"{__file__}:{number}" for number, line in enumerate(lines, first) if marker in line)


def named(names):
    return [{"name": name} for name in names]


class _AllTables(set):
    def __ge__(self, _tables):
        return True


class Writer(KnownWriter):
    """Its tables are known to be transactional, so no call sends the queue to find that out."""

    def profile_of(self, event):
        profile = super().profile_of(event)
        profile.probed_tables = _AllTables()
        return profile


class Batch:
    """One try to store events in one transaction."""

    def __init__(self, lane, handler):
        self._store = UncheckedStore(lane, consumer_name=NAME, queue_id=QUEUE, on_result=Writer(handler))
        self._deadline = asyncio.get_running_loop().time() + BUDGET_S
        self._calls = HandlerCalls(self._store.on_result, self._deadline)

    async def store(self, events=EVENTS):
        await self._store.apply_batch(events, self._deadline, self._calls)

    async def failure(self, error_class=HandlerFailed):
        """Return the error, which must be put down to the second event."""
        with pytest.raises(error_class) as failed:
            await self.store()
        assert list(self._calls.current) == [SECOND]
        assert error_class is not HandlerFailed or failed.value.event_id == SECOND.event_id
        return failed.value


# Rows and their order.


async def test_parameters_are_taken_at_the_call(receiver, lane, kind):
    async def handler(tx, _):
        rows, unwanted = named("abc"), ["a"]
        assert tx.execute_later(ADD, rows) is None
        tx.execute_later("DELETE FROM notes WHERE name IN (:names)", {"names": unwanted})
        rows[1]["name"] = "changed"
        unwanted.append("c")

    await apply(lane, kind(handler))
    assert await notes(receiver) == {"b", "c"}


@pytest.mark.oceanbase
async def test_each_later_statement_sees_the_queued_ones(receiver, lane, kind):
    async def handler(tx, _):
        tx.execute_later(add("a"))
        assert await answer(tx.fetch("SELECT name FROM notes")) == [("a",)]
        tx.execute_later(RENAME, {"old": "a", "new": "b"})
        assert await answer(tx.execute(RENAME, {"old": "b", "new": "c"})) == 1
        tx.execute_later(RENAME, {"old": "c", "new": "d"})
        assert await answer(tx.session.get(Note, "d"))
        tx.execute_later("DELETE FROM notes")
        tx.session.add(Note(name="flushed last"))

    await apply(lane, kind(handler))
    assert await notes(receiver) == {"flushed last"}


async def test_a_savepoint_undoes_only_what_was_queued_in_it(receiver, lane, kind):
    async def handler(tx, event):
        savepoint = await answer(tx.connection.begin_nested())
        tx.execute_later(add("undone"))
        await answer(savepoint.rollback())
        tx.execute_later(add(event.event_id))

    await Batch(lane, kind(handler)).store()
    assert await notes(receiver) == {event.event_id for event in EVENTS}


async def test_a_queued_variable_does_not_reach_the_next_result(receiver, lane):
    async def handler(tx, event):
        tx.execute_later("INSERT INTO notes VALUES (COALESCE(@name, :name))", {"name": event.event_id})
        tx.execute_later("SET @name = 'left over'")

    await Batch(lane, handler).store()
    assert await notes(receiver) == {event.event_id for event in EVENTS}


async def test_a_zoned_datetime_keeps_its_instant(receiver, lane, kind):
    await receiver.sql("CREATE TABLE visits (stamp TIMESTAMP NULL, moment DATETIME)")
    noon = datetime(2030, 1, 1, 12, tzinfo=timezone(timedelta(hours=2)))

    async def handler(tx, _):
        tx.execute_later(add("a"))
        tx.execute_later(text("INSERT INTO visits VALUES (:at, :at)"), {"at": noon})

    await apply(lane, kind(handler))
    stored = await receiver.sql("SELECT UNIX_TIMESTAMP(stamp) AS stamp, HOUR(moment) AS hour FROM visits")
    assert stored == [{"stamp": noon.timestamp(), "hour": 12}]


@pytest.mark.with_features
async def test_a_task_can_be_queued(receiver, lane, kind):
    from receiver import outbox

    async def handler(tx, event):
        tx.execute_later(outbox.task("mail", event.event_id, key="a"))

    await apply(lane, kind(handler))
    assert await receiver.sql("SELECT handler FROM receiver_outbox") == [{"handler": "mail"}]
    with pytest.raises(HandlerFailed, match="other content"):
        await apply(lane, kind(handler), 2)


@pytest.mark.with_features
async def test_only_a_plain_function_can_queue_a_task_with_after(receiver, lane):
    from receiver import outbox

    def plain(tx, _):
        tx.execute_later(outbox.task("mail", 1, key="a"))
        tx.execute_later(outbox.task("mail", 2, key="b", after=["a"]))

    async def on_loop(tx, event):
        plain(tx, event)

    with pytest.raises(HandlerFailed, match=r"NotAllowed.*use execute\(\)"):
        await apply(lane, on_loop)
    await apply(lane, plain)
    assert len(await receiver.sql("SELECT 1 FROM receiver_outbox")) == 2


# Failures.


@pytest.mark.oceanbase
async def test_errors_are_those_of_execute(receiver, lane, kind):
    await receiver.sql("CREATE TABLE things (id INT PRIMARY KEY, n INT DEFAULT 0, price INT UNSIGNED)")
    await receiver.sql("INSERT INTO things (id) VALUES (1), (2)")

    async def failure_of(method, parameters):
        async def handler(tx, event):
            await answer(getattr(tx, method)(FAILING_UPDATE, parameters if event == SECOND else GOOD_UPDATES))

        failure = await Batch(lane, kind(handler)).failure()
        return failure.errno, failure.reason, type(failure.error), str(getattr(failure.error, "orig", ""))

    for bad in BAD_UPDATES.values():
        for parameters in at_each_position(bad, GOOD_UPDATES):
            assert await failure_of("execute_later", parameters) == await failure_of("execute", parameters)
    assert await receiver.sql("SELECT SUM(n) AS n FROM things") == [{"n": 0}]


@pytest.mark.parametrize("parameters", [{"name": float("nan")}, {"name": ["a"]}, {"name": "\ud800"}, {"other": "a"}])
async def test_a_value_that_cannot_be_sent_fails_as_in_execute(lane, parameters):
    async def failure_of(method):
        async def handler(tx, event):
            if event == SECOND:
                await answer(getattr(tx, method)(ADD, parameters))

        failure = await Batch(lane, handler).failure()
        return failure.reason, type(failure.error)

    assert await failure_of("execute_later") == await failure_of("execute")


async def test_a_queued_text_keeps_its_signs_and_can_repeat_a_parameter(receiver, lane):
    async def handler(tx, _):
        tx.execute_later(r"INSERT INTO notes SET name = CONCAT(:a, '%s\:b', :b, :a)", {"b": "%", "a": "'", "c": 1})
        tx.execute_later("INSERT INTO notes SET name = '100%'")

    await apply(lane, handler)
    assert await notes(receiver) == {"'%s:b%'", "100%"}


@pytest.mark.oceanbase
async def test_a_later_call_cannot_catch_the_error(receiver, lane, kind):
    caught = []

    async def handler(tx, event):
        tx.execute_later(add("twice"))
        if event == THIRD:
            try:
                await answer(tx.execute("DO 0"))
            except BaseException as error:  # noqa: BLE001
                caught.append(error)

    failure = await Batch(lane, kind(handler)).failure()
    assert (failure.errno, failure.line) == (1062, line_with("execute_later", handler))
    (error,) = caught
    assert not isinstance(error, IntegrityError)
    assert (await notes(receiver), await receiver.inbox()) == (set(), [])


async def test_its_own_savepoint_cannot_catch_the_error(lane, kind):
    async def handler(tx, _):
        savepoint = await answer(tx.connection.begin_nested())
        with suppress(Exception):
            tx.execute_later(statement, {"name": "a"})
        with suppress(Exception):
            await answer(savepoint.rollback())

    for statement in ("DELETE FROM missing", "COMMIT", "DO 1; DO 2", "DO :missing"):  # noqa: B007 - the handler's
        with pytest.raises(HandlerFailed) as failed:
            await apply(lane, kind(handler))
        assert failed.value.line == line_with("execute_later", handler)


async def test_a_caught_error_of_the_next_statement_loses_no_queued_one(receiver, lane, kind):
    async def handler(tx, _):
        tx.execute_later(add("a"))
        with pytest.raises(IntegrityError):
            await answer(tx.connection.execute(add("a")))

    await apply(lane, kind(handler))
    assert await notes(receiver) == {"a"}


async def test_no_other_result_fails(receiver, kind):
    events = [event_of(number) for number in range(1, 21)]
    bad = events[::7]

    async def handler(tx, event):
        tx.execute_later(ADD, named([event.event_id] * (2 if event in bad else 1)))

    outcomes = await apply_together(receiver, kind(handler), events)
    assert [isinstance(outcome, HandlerFailed) for outcome in outcomes] == [event in bad for event in events]
    assert await notes(receiver) == {event.event_id for event in events if event not in bad}


@pytest.mark.oceanbase
async def test_each_dict_must_match(receiver, lane, kind):
    await receiver.sql("INSERT INTO notes VALUES ('a'), ('b')")

    async def handler(tx, event):
        tx.execute_later(TOUCH, named(names if event == SECOND else "ab"), must_match=True)
        tx.execute_later(TOUCH, {"name": "need not match"})

    for names in [["missing"], *at_each_position("missing", ["a", "b"])]:  # noqa: B007 - the handler's
        failure = await Batch(lane, kind(handler)).failure()
        assert (failure.exception, failure.line) == ("LookupError", line_with("must_match", handler))
    names = "ab"
    await Batch(lane, kind(handler)).store()


async def test_an_ignored_row_of_an_insert_does_not_match(lane):
    def handler(tx, _):
        tx.execute_later("INSERT IGNORE INTO notes VALUES (:name)", named("aba"), must_match=True)

    with pytest.raises(HandlerFailed, match="must_match"):
        await apply(lane, handler)


@pytest.mark.parametrize("decrypting", [SECOND, THIRD], ids=["its own", "another's"])
async def test_the_kept_message_has_no_decrypted_data(lane, kind, decrypting):
    secret = "hunter2"

    async def handler(tx, event):
        if event == decrypting:
            note_decrypted()
        statement = "DO FROM :value" if event == SECOND else "DO :value"
        tx.execute_later(statement, {"value": secret if event == decrypting else "harmless"})

    failure = await Batch(lane, kind(handler)).failure()
    kept = RefusedEvent.from_error("0" * 32, SECOND, failure.outcome, failure).failure
    assert secret not in kept.message + kept.traceback
    assert ("harmless" in kept.message) is (decrypting == THIRD)


async def test_a_test_gets_the_error_with_its_line(receiver, kind):
    async def handler(tx, _):
        tx.execute_later(add("once"))

    dsn = receiver.dsns.admin.render()
    assert await testing.apply(kind(handler), FIRST, dsn=dsn) == "applied"
    with pytest.raises(IntegrityError) as failed:
        await testing.apply(kind(handler), SECOND, dsn=dsn)
    assert 'tx.execute_later(add("once"))' in "".join(traceback.format_exception(failed.value))
    assert '>       tx.execute_later(add("once"))' in str(failed.getrepr())


async def test_a_mistaken_await_stores_nothing(receiver, lane):
    async def handler(tx, _):
        await tx.execute_later(add("a"))

    with pytest.raises(HandlerFailed, match="TypeError") as failed:
        await apply(lane, handler)
    assert (failed.value.line, await notes(receiver)) == (line_with("await", handler), set())


async def test_an_ended_call_cannot_queue(receiver, lane, kind):
    ended = []

    async def handler(tx, _):
        for earlier in ended:
            with pytest.raises(NotAllowed):
                earlier.execute_later(add("late"))
        ended.append(tx)

    await Batch(lane, kind(handler)).store()
    with pytest.raises(NotAllowed):
        ended[-1].execute_later(add("late"))
    assert await notes(receiver) == set()


async def test_each_call_has_the_whole_bound(lane, kind, monkeypatch):
    monkeypatch.setattr("receiver.core.handler.sql.pipeline.JOINED_BYTES", 10_000)
    monkeypatch.setattr("receiver.core.handler.sql.pipeline.MAX_QUEUED_BYTES", 50_000)

    async def handler(tx, event):
        with suppress(NotAllowed):
            tx.execute_later("DO :value", {"value": "x" * sizes[EVENTS.index(event)]})

    sizes = 10, 70_000, 10
    assert (await Batch(lane, kind(handler)).failure()).exception == "NotAllowed"
    sizes = 9000, 55_000, 55_000
    await Batch(lane, kind(handler)).store()


# Locks and time.


@pytest.fixture
async def locker(receiver, lane):
    """Another transaction, which has locked the second event's row."""
    await receiver.sql("INSERT INTO notes VALUES (%s), (%s), (%s)", *(event.event_id for event in EVENTS))
    async with session(receiver.dsns.admin) as other:
        await other.sql("BEGIN")
        await other.sql("DELETE FROM notes WHERE name = %s", SECOND.event_id)
        yield other


async def touch_own_row(tx, event):
    tx.execute_later(TOUCH, {"name": event.event_id})


async def touch_and_wait(tx, event):
    await touch_own_row(tx, event)
    if event == THIRD:
        with suppress(Exception):
            await answer(tx.execute("DO 0"))


sent_at_the_end_or_by_a_later_call = pytest.mark.parametrize("handler", [touch_own_row, touch_and_wait])


@pytest.mark.long
@sent_at_the_end_or_by_a_later_call
async def test_a_locked_row_is_not_the_handlers_failure(receiver, locker, kind, handler):
    lane = receiver.lane(receiver.dsns.admin, times=LaneTimes(row_lock_s=1))
    assert (await Batch(lane, kind(handler)).failure(NotCommitted)).errno == LOCK_WAIT_TIMEOUT


@sent_at_the_end_or_by_a_later_call
async def test_a_deadlock_is_not_the_handlers_failure(receiver, locker, kind, handler):
    # MySQL rolls back the transaction that has written less.
    await locker.sql("INSERT INTO notes VALUES " + ", ".join(f"('z{number}')" for number in range(200)))
    lane = receiver.lane(receiver.dsns.admin, times=PATIENT)
    failure = asyncio.create_task(Batch(lane, kind(handler)).failure(NotCommitted))
    await receiver.until_waiting(1)
    await locker.sql("DELETE FROM notes WHERE name = %s", FIRST.event_id)
    assert (await failure).errno == DEADLOCK


@sent_at_the_end_or_by_a_later_call
async def test_the_time_limit_names_the_waiting_statement(receiver, locker, kind, handler, monkeypatch):
    monkeypatch.setattr("receiver.core.inbox.calls.run.COMMIT_RESERVE_S", BUDGET_S - 700)
    lane = receiver.lane(receiver.dsns.admin, times=PATIENT)
    failing = asyncio.create_task(Batch(lane, kind(handler)).failure())
    await receiver.until_waiting(1)
    await turns()  # the first statement's answer has arrived by now, but may not have been read
    await time_out(700)
    failure = await failing
    assert failure.exception == "TimeoutError"
    assert f"was at {line_with('execute_later', touch_own_row)}" in str(failure)


# Round trips.


@pytest.fixture
async def round_trips(receiver):
    """Store three new events together, and return how many round trips that takes on a connection that is in use."""
    async with MySQLProxy(*receiver.dsns.admin.hosts[0]) as proxy:
        lane = receiver.lane(receiver.dsns.admin.with_host("127.0.0.1", proxy.port))

        async def count(handler, events=EVENTS):
            await apply(lane, lambda tx, _: tx.execute("DO 0"), 9)
            before = proxy.round_trips(1)
            await Batch(lane, handler).store(events)
            return proxy.round_trips(1) - before

        yield count


OWN_ROUND_TRIPS = 2
LAST_CHECKS = 1
"""They only share the round trip of statements that are still queued."""


async def queue_two(tx, event):
    tx.execute_later(ADD, {"name": event.event_id}, must_match=True)
    tx.execute_later("DO 0")


async def test_a_batch_that_queues_takes_one_round_trip(receiver, round_trips, kind):
    assert await round_trips(kind(queue_two)) == OWN_ROUND_TRIPS + 1
    assert len(await notes(receiver)) == 3


@pytest.mark.parametrize(("length", "expected"), [(10, 1), (JOINED_BYTES // 20, 3)], ids=["short", "over the bound"])
async def test_a_list_takes_few_round_trips(receiver, round_trips, length, expected):
    await receiver.sql("INSERT INTO notes VALUES ('a')")

    def handler(tx, _):
        tx.execute_later(TOUCH, {"name": "a"})
        assert tx.execute("UPDATE notes SET name = LEFT(:name, 1)", named(["x" * length] * 50)) == 50

    assert await round_trips(handler, [FIRST]) == OWN_ROUND_TRIPS + LAST_CHECKS + expected


async def test_a_flush_joins_its_deletes(receiver):
    await receiver.sql("INSERT INTO notes VALUES ('a'), ('b'), ('c')")

    def handler(tx, _):
        for note in tx.session.query(Note).all():
            tx.session.delete(note)
        before = proxy.round_trips(1)
        tx.session.flush()
        assert proxy.round_trips(1) == before + 1

    async with MySQLProxy(*receiver.dsns.admin.hosts[0]) as proxy:
        await apply(receiver.lane(receiver.dsns.admin.with_host("127.0.0.1", proxy.port)), handler)
    assert await notes(receiver) == set()


async def check_lists_and_queue(receiver, lane):
    assert (await Batch(lane, lambda tx, _: tx.execute_later(add("twice"))).failure()).errno == 1062
    await Batch(lane, queue_two).store()
    names = ["a';\\", "b", "c"]
    await apply(lane, lambda tx, _: tx.execute(ADD, named(names)), 4)
    assert await notes(receiver) == {*names, *(event.event_id for event in EVENTS)}


async def test_statements_go_alone_if_a_text_cannot_have_several(receiver, lane, monkeypatch):
    refusals = []

    async def ignore(_connection, option):
        refusals.append(option)

    monkeypatch.setattr("orbit.mysql.connection.driver.Connection._set_option", ignore)
    await check_lists_and_queue(receiver, lane)
    assert refusals


@pytest.mark.long
@pytest.mark.timeout(300)
@pytest.mark.parametrize("mode", ["plain", "sharing"])
async def test_behind_mysql_router(receiver, mode, tmp_path):
    async with router(receiver.dsns.admin.hosts[0], mode, tmp_path) as routed:
        await check_lists_and_queue(receiver, receiver.lane(routed(receiver.dsns.admin)))
