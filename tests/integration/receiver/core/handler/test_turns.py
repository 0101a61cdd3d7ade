"""Which calls run alone, which have their own transaction, and what waiting for a turn costs."""

import asyncio
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from itertools import count

import pytest
from sqlalchemy import Column, Integer, MetaData, Table, create_engine, text
from sqlalchemy.event import listen
from structlog.testing import capture_logs

from orbit.mysql.connection import session
from orbit.mysql.times import LaneTimes
from orbit.protocol.receipts import RERUN_LABEL
from receiver import Router
from receiver.core.handler.mistakes import Mistakes
from receiver.core.inbox.outcome import HandlerFailed
from tests.support.processes.waiting import DEADLINE_S, until
from tests.support.receiver.fixtures.database import PATIENT
from tests.support.receiver.fixtures.notes_table import Note, add, event_of, notes

pytestmark = [pytest.mark.usefixtures("lane", "counter")]

READ = "SELECT total FROM counter"
WRITE = "UPDATE counter SET total = :total"


@pytest.fixture
async def counter(receiver):
    await receiver.sql("CREATE TABLE counter (total INT NOT NULL)")
    await receiver.sql("INSERT INTO counter VALUES (0)")
    await receiver.sql("CREATE TABLE customers (name INT, visits INT)")
    await receiver.create_turn()


async def column(receiver, query):
    return [value for row in await receiver.sql(query) for value in row.values()]


def number_of(event):
    return int(event.event_id[1:], 16)


async def store_in_two_receivers(receiver, handler, results=30, **options):
    queues = [receiver.queue(handler, dsn=receiver.dsns.admin, **options) for _ in range(2)]
    await asyncio.gather(*(queues[number % 2].apply(event_of(number)) for number in range(results)))


# Ordinary code. Each function leaves the numbers 1 to 30, or one row for each of five customers.


async def load_and_save(tx, _):
    ((total,),) = await tx.fetch(READ)
    await tx.execute(WRITE, {"total": total + 1})
    await tx.execute(add(str(total + 1)))


def write_before_loading(tx, event):
    tx.execute("INSERT INTO customers VALUES (:name, 0)", {"name": number_of(event)})
    ((total,),) = tx.fetch("SELECT COUNT(*) FROM customers")
    tx.execute_later(add(str(total)))


async def lock_too_late(tx, _):
    ((total,),) = await tx.fetch(READ)
    await tx.lock("counter")
    await tx.execute(WRITE, {"total": total + 1})
    await tx.execute(add(str(total + 1)))


def next_number(tx, _):
    tx.execute_later("INSERT INTO notes SELECT COALESCE(MAX(name + 0), 0) + 1 FROM notes")


def count_with_orm(tx, _):
    tx.session.add(Note(name=str(tx.session.query(Note).count() + 1)))


async def get_or_create(tx, event):
    values = {"name": number_of(event) // 6}
    if not await tx.fetch("SELECT 1 FROM customers WHERE name = :name FOR UPDATE", values):
        await tx.execute("INSERT INTO customers VALUES (:name, 0)", values)


async def update_or_insert(tx, event):
    values = {"name": number_of(event) // 6}
    if not await tx.execute("UPDATE customers SET visits = visits + 1 WHERE name = :name", values):
        await tx.execute("INSERT INTO customers VALUES (:name, 1)", values)


async def replace_later(tx, event):
    values = {"name": number_of(event) // 6}
    tx.execute_later("DELETE FROM customers WHERE name = :name", values)
    tx.execute_later("INSERT INTO customers VALUES (:name, 1)", values)


seems_to_write_or_not = pytest.mark.parametrize("has_only_written", [False, True], ids=["new type", "known type"])


@pytest.mark.older_mysql
@pytest.mark.oceanbase
@seems_to_write_or_not
@pytest.mark.parametrize("handler", [load_and_save, write_before_loading, lock_too_late, next_number, count_with_orm])
async def test_no_update_is_lost(receiver, handler, has_only_written):
    await store_in_two_receivers(receiver, handler, has_only_written=has_only_written)
    assert await notes(receiver) == {str(number) for number in range(1, 31)}


@pytest.mark.oceanbase
@seems_to_write_or_not
@pytest.mark.parametrize("handler", [get_or_create, update_or_insert, replace_later])
async def test_no_row_is_created_twice(receiver, handler, has_only_written):
    await store_in_two_receivers(receiver, handler, has_only_written=has_only_written)
    assert await column(receiver, "SELECT name FROM customers ORDER BY name") == list(range(5))


@pytest.mark.parametrize("place", ["thread", "event loop", "pool"])
async def test_a_read_through_another_connection_runs_alone(receiver, tmp_path, place):
    engine = create_engine(f"sqlite:///{tmp_path / 'second.db'}")
    with engine.begin() as connection:
        connection.execute(text("CREATE TABLE counter AS SELECT 0 AS total"))

    def load():
        with engine.connect() as connection:
            return connection.scalar(text(READ))

    def save(total):
        with engine.begin() as connection:
            connection.execute(text(WRITE), {"total": total})

    def in_thread(tx, _):
        with ThreadPoolExecutor() as pool:
            total = pool.submit(load).result() if place == "pool" else load()
        tx.execute("DO 0")
        save(total + 1)

    async def on_loop(tx, _):
        total = load()
        await tx.execute("DO 0")
        save(total + 1)

    await store_in_two_receivers(receiver, on_loop if place == "event loop" else in_thread)
    assert load() == 30
    engine.dispose()


# Who waits for whom.


async def reads(tx, _):
    await tx.fetch(READ)


async def writes(tx, event):
    await tx.execute(add(event.event_id))


async def adds_an_object(tx, event):
    tx.session.add(Note(name=event.event_id))
    await tx.session.flush()


async def names_a_lock(tx, event):
    await tx.lock(event.event_id)
    await tx.fetch(READ)


class Holder:
    """Two receivers with these functions, which have had a call each. `hold` begins a call that does not return."""

    def __init__(self, receiver, *functions, times=PATIENT):
        self._receiver, self._functions = receiver, {function.__name__: function for function in functions}
        self._numbers = count(1)
        self._is_holding, self.release = asyncio.Event(), asyncio.Event()
        options = {"dsn": receiver.dsns.admin, "times": times, "budget_s": DEADLINE_S}
        self.queues = [receiver.queue(self._handle, **options) for _ in range(2)]

    async def _handle(self, tx, event):
        await self._functions[event.handler](tx, event)
        if event.key == "hold":
            self._is_holding.set()
            await self.release.wait()

    def store(self, function, *, in_queue=1, key="go"):
        event = event_of(next(self._numbers), handler=function.__name__, key=key)
        return asyncio.create_task(self.queues[in_queue].apply(event))

    async def hold(self, function):
        for known in self._functions.values():
            for number in range(2):
                await self.store(known, in_queue=number)
        holding = self.store(function, in_queue=0, key="hold")
        await asyncio.wait_for(self._is_holding.wait(), DEADLINE_S)
        return holding


@pytest.mark.older_mysql
@pytest.mark.parametrize(
    ("first", "second"),
    [(reads, reads), (writes, writes), (adds_an_object, writes), (writes, names_a_lock), (names_a_lock, writes)],
)
async def test_a_call_without_a_name_runs_alone_in_all_processes(receiver, first, second):
    holder = Holder(receiver, first, second)
    holding = await holder.hold(first)
    waiting = holder.store(second)
    await receiver.until_waiting(1)
    holder.release.set()
    await asyncio.gather(holding, waiting)


@pytest.mark.older_mysql
@pytest.mark.parametrize("in_queue", [0, 1], ids=["same process", "other process"])
async def test_calls_with_different_names_run_side_by_side(receiver, in_queue):
    holder = Holder(receiver, names_a_lock)
    holding = await holder.hold(names_a_lock)
    await holder.store(names_a_lock, in_queue=in_queue)
    assert not holding.done()
    holder.release.set()
    await holding


@pytest.mark.parametrize("first", [writes, names_a_lock])
async def test_the_calls_of_one_process_wait_in_memory(receiver, first):
    holder = Holder(receiver, first, reads)
    holding = await holder.hold(first)
    waiting = [holder.store(reads, in_queue=0) for _ in range(8)]
    await holder.queues[0].apply(event_of(100, labels={RERUN_LABEL: "1"}))  # it needs no call, and so overtakes
    assert (await receiver.waiting(), any(task.done() for task in waiting)) == (0, False)
    holder.release.set()
    await asyncio.gather(holding, *waiting)


async def test_a_call_that_is_parked_keeps_its_position_and_frees_its_transaction(receiver):
    order, release = [], asyncio.Event()

    async def handler(tx, event):
        await tx.lock(event.key)
        if number_of(event) == 0:
            await release.wait()
        order.append(number_of(event))

    queue = receiver.queue(handler, dsn=receiver.dsns.admin, times=PATIENT, budget_s=DEADLINE_S)
    backlog = [asyncio.create_task(queue.apply(event_of(number, key="busy"))) for number in range(10)]
    await asyncio.create_task(queue.apply(event_of(10, key="other")))
    release.set()
    await asyncio.gather(*backlog)
    assert order == [10, *range(10)]


async def test_calls_that_take_two_names_crosswise_keep_their_order_without_a_deadlock(receiver):
    order = []

    async def handler(tx, event):
        await tx.lock(*"ab" if number_of(event) % 2 else "ba")
        await tx.execute("DO 0")
        order.append(number_of(event))

    queue = receiver.queue(handler, dsn=receiver.dsns.admin)
    with capture_logs() as lines:
        await asyncio.gather(*(queue.apply(event_of(number)) for number in range(30)))
    assert (order, [line for line in lines if line["log_level"] != "debug"]) == (list(range(30)), [])


async def test_the_first_call_with_two_names_is_not_overtaken_at_either(receiver):
    order, release = [], asyncio.Event()

    async def handler(tx, event):
        await tx.lock(*event.key)
        if event.key == "a":
            await release.wait()
        order.append(event.key)

    queue = receiver.queue(handler, dsn=receiver.dsns.admin, times=PATIENT, budget_s=DEADLINE_S)
    calls = [asyncio.create_task(queue.apply(event_of(n, key=key))) for n, key in enumerate(["a", "ab", "b", "c"])]
    await calls[-1]
    release.set()
    await asyncio.gather(*calls)
    assert order == ["c", "a", "ab", "b"]


@pytest.mark.parametrize(
    ("steps", "batch", "is_refused"),
    [
        ("a b", False, True),
        ("a read b", False, True),
        ("a read a", False, False),
        ("read a b", False, False),
        ("a b read a", True, False),
        ("a read b", True, True),
    ],
)
async def test_a_further_name_is_refused_once_later_calls_may_have_begun(receiver, steps, batch, is_refused):
    router = Router()

    @router.on("any", batch=batch)
    async def handler(tx, _):
        for step in steps.split():
            with suppress(ValueError):  # that must not help
                await (tx.fetch(READ) if step == "read" else tx.lock(step))

    with pytest.raises(HandlerFailed, match=r"lock\(a, b\)") if is_refused else nullcontext():
        await receiver.queue(router, dsn=receiver.dsns.admin).apply(event_of(1, handler="any"))


async def names_one_lock(tx, _):
    await tx.lock("all")


@pytest.mark.medium
@pytest.mark.oceanbase
@pytest.mark.parametrize("function", [reads, names_one_lock])
async def test_waiting_is_no_fault(receiver, function):
    """The wait behind two hanging calls is longer than MySQL's lock timeout, and than a call's time limit."""
    calls, is_hanging = Counter(), asyncio.Event()

    async def handler(tx, event):
        calls[event.key] += 1
        await function(tx, event)
        if event.key == "hangs":
            is_hanging.set()
            await asyncio.Future()

    queue = receiver.queue(handler, dsn=receiver.dsns.admin)
    await queue.apply(event_of(0, key="first"))
    with capture_logs() as lines:
        hanging = [asyncio.create_task(queue.apply(event_of(number, key="hangs"))) for number in (1, 2)]
        await asyncio.wait_for(is_hanging.wait(), DEADLINE_S)
        assert (await queue.apply(event_of(3, key="good"))).applied
        failures = await asyncio.gather(*hanging, return_exceptions=True)
    assert [(type(failure), failure.exception) for failure in failures] == [(HandlerFailed, "TimeoutError")] * 2
    assert calls["good"] <= 2, "a named call is parked once"
    assert [line for line in lines if line["log_level"] != "debug"] == []


@pytest.mark.medium
async def test_a_call_without_its_turn_in_time_is_cut_off_only_once(receiver):
    calls = []

    async def begins_and_reads(tx, event):
        calls.append(event)
        await reads(tx, event)

    holder = Holder(receiver, reads, begins_and_reads, times=LaneTimes(row_lock_s=1, work_s=DEADLINE_S))
    holding = await holder.hold(reads)
    tally = holder.queues[1].tally
    calls_before, tries_before = len(calls), tally.groups
    with capture_logs() as lines:
        waiting = holder.store(begins_and_reads)
        await until(lambda: tally.groups >= tries_before + 3)
        holder.release.set()
        await asyncio.gather(holding, waiting)
    assert len(calls) - calls_before == 2
    assert [line for line in lines if line["log_level"] != "debug"] == []


# Who shares a transaction.


async def listens(tx, event):
    listen(tx.connection.sync_connection, "commit", lambda _: None)
    await writes(tx, event)


VISITS = Table("visits", MetaData(), Column("id", Integer, primary_key=True))


async def inserts(tx, _):
    await tx.connection.execute(VISITS.insert())


async def takes_the_new_key(tx, _):
    assert (await tx.connection.execute(VISITS.insert())).inserted_primary_key.id


async def takes_the_last_id(tx, _):
    assert (await tx.connection.execute(VISITS.insert())).lastrowid


async def takes_the_last_id_of_text(tx, _):
    assert (await tx.connection.execute(text("INSERT INTO visits VALUES ()"))).lastrowid


async def writes_for_good(tx, event):
    await tx.execute("INSERT INTO without_rollback VALUES (:name)", {"name": event.event_id})


async def queues_for_good(tx, event):
    tx.execute_later("INSERT INTO without_rollback VALUES (:name)", {"name": event.event_id})


async def count_calls_beside_failures(receiver, function, mistakes=None):
    """Return how often the function was called for each good result, while every fourth one fails."""
    await receiver.sql("CREATE TABLE visits (id INT AUTO_INCREMENT PRIMARY KEY)")
    calls = Counter()

    async def handler(tx, event):
        if event.key == "bad":
            raise LookupError
        calls[event.event_id] += 1
        await function(tx, event)

    queue = receiver.queue(handler, dsn=receiver.dsns.admin, mistakes=mistakes)
    events = [event_of(number, key="bad" if number % 4 == 3 else "good") for number in range(48)]
    outcomes = await asyncio.gather(*map(queue.apply, events), return_exceptions=True)
    assert [isinstance(outcome, HandlerFailed) for outcome in outcomes] == [event.key == "bad" for event in events]
    return calls


@pytest.mark.parametrize(
    "function",
    [reads, adds_an_object, names_a_lock, listens, takes_the_new_key, takes_the_last_id, takes_the_last_id_of_text],
)
async def test_no_call_is_repeated_for_a_neighbour(receiver, function):
    assert set((await count_calls_beside_failures(receiver, function)).values()) == {1}


@pytest.mark.parametrize("function", [writes_for_good, queues_for_good])
async def test_a_write_that_no_rollback_undoes_is_not_repeated(receiver, monkeypatch, function):
    # A server with GTIDs refuses such a write in a transaction, unless it is not logged.
    monkeypatch.setattr(session, "SETTINGS", (*session.SETTINGS, session.Setting("sql_log_bin", "0", "")))
    await receiver.sql("CREATE TABLE without_rollback (name TEXT) ENGINE = MyISAM")
    try:
        await count_calls_beside_failures(receiver, function, Mistakes(accept_outside_writes=True))
        assert await column(receiver, "SELECT COUNT(*) FROM without_rollback") == [36]
    finally:
        await receiver.sql("DROP TABLE without_rollback")


@pytest.mark.parametrize("function", [writes, inserts])
async def test_calls_that_only_send_writes_share_a_transaction(receiver, function):
    assert max((await count_calls_beside_failures(receiver, function)).values()) > 1


async def test_a_batch_function_that_reads_keeps_its_batches(receiver):
    router, sizes = Router(), []
    router.on("single")(writes)

    @router.on("batch", batch=True)
    async def count_all(tx, events):
        ((total,),) = await tx.fetch(READ)
        await tx.execute(WRITE, {"total": total + len(events)})
        sizes.append(len(events))

    queues = [receiver.queue(router, dsn=receiver.dsns.admin) for _ in range(2)]
    events = [event_of(number, handler="batch" if number % 9 > 2 else "single") for number in range(90)]
    await asyncio.gather(*(queues[number % 2].apply(event) for number, event in enumerate(events)))
    assert (await column(receiver, READ), sum(sizes), len(await notes(receiver))) == ([60], 60, 30)
    assert max(sizes) > 1
