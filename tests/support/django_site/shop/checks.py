"""The site's own tests, for `manage.py test`. The name of this file keeps pytest away."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime, time, timedelta
from decimal import Decimal
from functools import partial
from unittest.mock import patch
from uuid import UUID, uuid4

from asgiref.sync import async_to_sync, sync_to_async
from django import db
from django.db import IntegrityError, connection, transaction
from django.db.models import F
from django.test import TestCase, TransactionTestCase

from orbit.mysql.connection.blocking import connect_with_defaults
from orbit.mysql.dsn import DSN
from orbit.mysql.lane import Lane
from receiver.core.handler.call import Handler
from receiver.core.handler.sql.guard import NotAllowed
from receiver.core.inbox.outcome import HandlerFailed
from receiver.core.inbox.unchecked import UncheckedStore
from receiver.django import outbox
from receiver.django.config import get_test_dsn
from receiver.outbox import task
from receiver.testing import QUEUE_ID, HandlerWarning, apply, apply_sync, make_event, submitted_sync
from tests.support.django_site.shop.models import Booking, Order, Thing
from tests.support.django_site.shop.results import on_async_result, on_result
from tests.support.receiver.storing import in_sequence, store_all

VALUES = {
    "name": "it's \\ 100% 结果 🙂",
    "moment": datetime(2026, 1, 31, 8, 15, 30, 250000, tzinfo=UTC),
    "clock": time(23, 2, 3, 4),
    "span": timedelta(days=2, microseconds=1),
    "amount": Decimal("12345678901234567890.1000"),
    "flag": True,
    "document": {"a": [1.5, None, "'"]},
    "data": b"\0\xff'\\",
    "token": UUID(int=7),
}


def make(name):
    return Thing.objects.create(name=name)


def names():
    return set(Thing.objects.values_list("name", flat=True))


def run(function):
    def handler(tx, _):
        function(tx)

    return apply_sync(handler, make_event())


def failure_of(handler):
    """What a receiver would report. `apply` only raises the handler's own exception."""
    dsn, event = DSN.parse(get_test_dsn()), make_event()

    async def store():
        async with Lane(dsn, name="checks") as lane:
            store = UncheckedStore(lane, consumer_name="checks", queue_id=event.queue_id, on_result=Handler(handler))
            await store.apply(event, budget_s=60)

    with TestCase().assertRaises(HandlerFailed) as raised:
        asyncio.run(store())
    return raised.exception


class Handlers(TransactionTestCase):
    databases = "__all__"

    def test_a_result_counts_once(self):
        event = make_event()
        assert [apply_sync(on_result, event) for _ in range(2)] == ["applied", "duplicate"]
        assert (Order.objects.get().results, Booking.objects.get().event_id) == (1, event.event_id)

    async def test_async_calls_that_wait_for_one_row_do_not_block_each_other(self):
        await Order.objects.acreate(task_id="all")
        await asyncio.gather(*(apply(on_async_result, make_event(), timeout_s=60) for _ in range(4)))
        assert ((await Order.objects.aget()).results, await Booking.objects.acount()) == (4, 4)

    def test_values_are_written_and_read_as_on_djangos_own_connection(self):
        seen = []

        def write(_):
            seen.append(Thing.objects.create(**VALUES).pk)
            seen.append(Thing.objects.filter(name__contains="\\ 100%", document__a__0=1.5).values().get())
            Thing.objects.bulk_create([Thing(name="a"), Thing(name="b")])
            seen.append(Thing.objects.filter(name__in="ab").update(count=F("count")))

        run(write)
        row = Thing.objects.values().get(pk=seen[0])
        assert seen[1:] == [row, 2]
        assert VALUES.items() <= row.items()
        assert row["changed"] is not None

    def test_executemany_formats_the_update_clause(self):
        upsert = (
            "INSERT INTO orders (task_id, state, results) VALUES ({}, {}, {})"
            " ON DUPLICATE KEY UPDATE state = '5%%', results = results + {}"
        )

        def write(_):
            positional, named = upsert.format(*["%s"] * 4), upsert.format("%(id)s", "%(id)s", "%(n)s", "%(n)s")
            with connection.cursor() as cursor:
                cursor.executemany(positional, iter(()))
                cursor.executemany(positional, (("a", "", n, n) for n in (1, 2, 2)))
                cursor.executemany(named, [{"id": "a", "n": n} for n in (10, 20)])

        run(write)
        assert Order.objects.values_list("state", "results").get() == ("5%", 35)

    def test_executemany_keeps_an_update_clause_with_single_percent_signs(self):
        upsert = "INSERT INTO orders (task_id, state, results) VALUES ({}) ON DUPLICATE KEY UPDATE state = {}"
        rows = {
            "%s, %s, %s": ("a", "2030-01-02", 5),
            "%(id)s, %(day)s, %(n)s": {"id": "a", "day": "2030-01-02", "n": 5},
        }
        expected = {
            "DATE_FORMAT(VALUES(state), '%Y-%m')": "2030-01",
            "DATE_FORMAT(VALUES(state), '%s')": "00",
            "DATE_FORMAT(VALUES(state), '%a %%')": "Wed %",
            "results % 3": "2",
            "(SELECT '5%')": "5%",
        }

        def write(_):
            for placeholders, row in rows.items():
                for expression, state in expected.items():
                    with connection.cursor() as cursor:
                        cursor.executemany(upsert.format(placeholders, expression), [row, row])
                    assert Order.objects.get().state == state

        if connection.Database.__name__ != "pymysql" or connection.Database.VERSION < (1, 2, 4):
            write(None)  # a newer PyMySQL formats the clause, and so refuses these
        run(write)

    def test_bytes_can_be_a_number_or_json(self):
        data = "\0'\\结".encode()

        def write(_):
            Thing.objects.create(name="a", data=data)
            with connection.cursor() as cursor:
                cursor.execute("UPDATE shop_thing SET count = %s, document = %s", [b"12", b'{"a": 1}'])

        run(write)
        assert Thing.objects.values_list("count", "document", "data").get() == (12, {"a": 1}, data)

    def test_a_time_beyond_a_day_is_refused(self):
        def read(_):
            with connection.cursor() as cursor:
                cursor.execute("SELECT TIME '30:00:00'")

        with self.assertRaises(ValueError):
            run(read)

    def test_everything_is_one_transaction_with_the_event(self):
        def write(tx):
            make("signal")
            db.close_old_connections()
            assert tx.fetch("SELECT COUNT(*) FROM shop_thing") == [(2,)]
            with transaction.atomic():
                make("nested")
            transaction.on_commit(lambda: make("after"))
            raise LookupError

        async def write_async(*_):
            await Thing.objects.acreate(name="async")
            raise LookupError

        self.assertRaises(LookupError, run, write)
        self.assertRaises(LookupError, apply_sync, write_async, make_event())
        assert names() == set()

    def test_atomic_blocks_are_savepoints_and_errors_are_djangos(self):
        @transaction.atomic
        def handler(tx, _):
            make("signal")
            for mistake in (lambda: make("echo"), lambda: Thing.objects.update(count=F("count") - 1)):
                with self.assertRaises(IntegrityError), transaction.atomic():
                    tx.execute("UPDATE shop_thing SET name = 'undone' WHERE name = 'signal'")
                    transaction.on_commit(lambda: make("never"))
                    mistake()
            with suppress(LookupError), tx.session.begin_nested():
                transaction.on_commit(lambda: make("never either"))
                raise LookupError
            with transaction.atomic():
                make("on purpose")
                transaction.set_rollback(True)
            transaction.on_commit(lambda: make("after"))

        apply_sync(handler, make_event())
        assert names() == {"signal", "echo", "after"}

    def test_what_would_store_a_part_fails_the_event(self):
        def caught(_):
            make("first")
            with suppress(IntegrityError):
                make("first")

        async def forgotten(*_):
            Thing.objects.acreate(name="lost")

        self.assertRaises(IntegrityError, run, caught)
        self.assertRaises(IntegrityError, run, transaction.atomic(caught))
        self.assertRaises(NotAllowed, run, lambda _: (make("a"), transaction.set_rollback(True)))
        self.assertRaises(NotAllowed, run, lambda _: (make("a"), connection.cursor().execute("COMMIT")))
        self.assertRaises(transaction.TransactionManagementError, run, lambda _: (make("a"), transaction.commit()))
        self.assertRaises(NotAllowed, apply_sync, forgotten, make_event())

        def goes_on(*_):
            caught(None)
            make("second")

        def in_bulk(*_):
            # With one batch, newer Django sends one statement without a block, so its error undoes nothing else.
            with suppress(IntegrityError):
                Thing.objects.bulk_create([Thing(name="twice"), Thing(name="twice")], batch_size=1)

        for handler in (lambda tx, _: caught(tx), lambda tx, _: transaction.atomic(caught)(tx), goes_on, in_bulk):
            assert "inner transaction.atomic()" in failure_of(handler).reason
        assert "atomic" not in failure_of(lambda *_: (make("not caught"), make("not caught"))).reason

        @transaction.atomic
        async def decorated(*_):
            await Thing.objects.acreate(name="decorated")

        async def calls_decorated(*_):
            await decorated()

        failure = failure_of(calls_decorated)
        assert failure.line == f"{__file__}:{calls_decorated.__code__.co_firstlineno + 1}"
        assert "remove it" in failure.reason
        assert "remove it" in failure_of(decorated).reason
        assert names() == set()

    def test_on_commit_runs_after_the_commit_on_djangos_own_connection(self):
        seen = []

        def write(_):
            transaction.on_commit(lambda: 1 / 0, robust=True)
            transaction.on_commit(lambda: seen.append((names(), connection.in_atomic_block)))
            transaction.on_commit(lambda: make("after"))
            transaction.on_commit(lambda: 1 / 0)
            transaction.on_commit(lambda: make("skipped"))
            make("before")

        with self.assertLogs("receiver", "ERROR"):
            assert run(write) == "applied"
        assert (seen, names()) == ([({"before"}, False)], {"before", "after"})

        async def later(name="never"):
            await Thing.objects.acreate(name=name)

        def register(callback, *_):
            transaction.on_commit(callback)

        for callback in (later, partial(later, "never"), sync_to_async(make)):
            assert "async_to_sync" in failure_of(partial(register, callback)).reason
        with self.assertLogs("receiver", "ERROR") as logs:
            assert run(partial(register, lambda: later("hidden"))) == "applied"
        assert "later() has not run" in str(vars(logs.records[0]))
        run(partial(register, partial(async_to_sync(later), "wrapped")))
        assert names() == {"before", "after", "wrapped"}

    def test_a_plugin_sees_the_calls_of_one_subject_in_one_thread(self):
        seen, enter, leave = [], transaction.Atomic.__enter__, transaction.Atomic.__exit__

        def note(what):
            seen.append((what, threading.get_ident()))

        def entered(block):
            note("enter")
            enter(block)

        def left(block, kind, *rest):
            leave(block, kind, *rest)
            note(f"leave with {Thing.objects.count()} rows" if kind is None else "roll back")

        def handler(_, event):
            Thing.objects.create(name=event.event_id)
            transaction.on_commit(lambda: (note("on_commit"), 1 / 0))
            if event.key == "bad":
                raise LookupError

        async def store(dsn, *keys):
            async with Lane(dsn, name="checks") as lane:
                await in_sequence(lane, Handler(handler), [make_event(key=key) for key in keys])

        dsn = DSN.parse(get_test_dsn())
        with patch.multiple(transaction.Atomic, __enter__=entered, __exit__=left), self.assertLogs("receiver", "ERROR"):
            asyncio.run(store(dsn, "a", "b"))
            assert len({thread for _, thread in seen}) == 1
            self.assertRaises(HandlerFailed, asyncio.run, store(dsn, "c", "bad"))
        assert [what for what, _ in seen] == [
            *("enter", "enter", *("on_commit", "leave with 2 rows") * 2),
            *("enter", "enter", "roll back", "roll back"),
        ]

    def test_no_call_is_repeated_for_a_neighbours_failure(self):
        for use in (make, lambda name: transaction.on_commit(partial(make, name))):
            calls, keys = [], [str(uuid4()) for _ in range(60)]

            def handler(_, event, use=use, calls=calls, keys=keys):
                use(event.key)
                calls.append(event.key)
                assert event.key not in keys[9::10]

            good = set(keys) - set(keys[9::10])
            asyncio.run(store_all(DSN.parse(get_test_dsn()), Handler(handler), [make_event(key=key) for key in keys]))
            assert sorted(key for key in calls if key in good) == sorted(good)
            assert names() & set(keys) == good

    def test_calls_with_different_names_run_side_by_side(self):
        both = threading.Barrier(2, timeout=30)

        def handler(tx, event):
            tx.lock(event.key)
            make(event.key)
            if event.key != "first":
                both.wait()

        # With other settings than in the other tests, Django asks for the server's data again in the first call.
        dsn, shared = replace(DSN.parse(get_test_dsn()), time_zone="+01:00"), Handler(handler)

        async def store(key):
            async with Lane(dsn, name="checks") as lane:
                inbox = UncheckedStore(lane, consumer_name="checks", queue_id=QUEUE_ID, on_result=shared)
                await inbox.apply(make_event(key=key), budget_s=60)

        async def store_three():
            await store("first")
            await asyncio.gather(store("a"), store("b"))

        asyncio.run(store_three())
        assert names() == {"first", "a", "b"}

    def test_a_read_that_a_cache_answers_takes_the_turn(self):
        dsn, enter = DSN.parse(get_test_dsn()), transaction.Atomic.__enter__

        def locked_rows():
            with connect_with_defaults(dsn) as other, other.cursor() as cursor:
                cursor.execute("SELECT COUNT(*) FROM receiver_state")
                ((rows,),) = cursor.fetchall()
                return rows - cursor.execute("SELECT 1 FROM receiver_state FOR SHARE SKIP LOCKED")

        def handler(_, event):
            before = locked_rows()
            Thing.objects.all().query.get_compiler("default").as_sql()  # as a cache does for its key
            assert locked_rows() == before + 1

        apply_sync(lambda tx, _: tx.fetch("SELECT 1"), make_event())  # creates the row of the turn
        with patch.object(transaction.Atomic, "__enter__", lambda block: enter(block)):  # noqa: PLW0108 - a plugin
            apply_sync(handler, make_event())

    def test_async_methods_work_under_a_plain_functions_own_loop(self):
        run(lambda _: asyncio.run(Thing.objects.acreate(name="own loop")).name)
        assert names() == {"own loop"}

    def test_a_write_through_another_alias_is_noticed(self):
        def handler(_, event):
            Thing.objects.using("second").create(name=event.event_id)

        self.assertRaises(NotAllowed, apply_sync, handler, make_event())
        assert names() == set()

    def test_other_threads_keep_their_own_connection_and_their_writes_are_noticed(self):
        seen = []

        def look():
            seen.append(names())
            db.connections.close_all()

        def write(_):
            (thread := threading.Thread(target=look)).start()
            thread.join()
            make("afterwards")

        run(write)
        assert seen == [set()]

        def pooled(_, event):
            with ThreadPoolExecutor(1) as pool:
                pool.submit(Thing.objects.create, name=event.event_id)
                pool.submit(db.connections.close_all)

        self.assertRaises(NotAllowed, apply_sync, pooled, make_event())
        assert len(names()) == 1


class InsideATransaction(TestCase):
    def test_it_is_told_which_class_to_use(self):
        self.assertRaisesRegex(RuntimeError, "TransactionTestCase", apply_sync, on_result, make_event())

    async def test_also_if_it_is_async(self):
        with self.assertRaisesRegex(RuntimeError, "TransactionTestCase"):
            await apply(on_result, make_event())


class Outbox(TransactionTestCase):
    """Both tests use the same key with other content, so each must find the outbox empty."""

    def test_a_task_belongs_to_the_atomic_block(self):
        with self.assertRaises(transaction.TransactionManagementError):
            outbox.submit("charge", {}, key="order-1")
        with transaction.atomic():
            with self.assertRaisesMessage(TypeError, "outbox.submit"):
                task("charge", {}, key="order-1")
            for _ in range(2):
                outbox.submit("charge", VALUES["name"], key="order-1", priority=3)
            with suppress(KeyError), transaction.atomic():
                outbox.submit("charge", {}, key="order-2")
                raise KeyError
        with self.assertRaisesMessage(IntegrityError, "other content"), transaction.atomic():
            outbox.submit("charge", {}, key="order-1")
        assert [(one.key, one.payload, one.task.priority) for one in submitted_sync()] == [
            ("order-1", VALUES["name"], 3)
        ]

    def test_a_handler_chains_a_task_for_the_queue_of_its_event(self):
        def failing(_):
            outbox.submit("ship", 1, key="order-2")
            raise KeyError

        with self.assertRaises(KeyError):
            run(failing)
        run(lambda _: outbox.submit("ship", 1, key="order-1"))
        with self.assertWarnsRegex(HandlerWarning, "checks.py"):
            run(lambda _: transaction.on_commit(lambda: outbox.submit("ship", 1, key="late")))
        assert [(one.key, one.task.queue_id) for one in submitted_sync()] == [("order-1", make_event().queue_id)]


class OutboxOfAView(TestCase):
    def test_the_task_is_seen_before_its_commit(self):
        outbox.submit("charge", [], key="order-1")
        assert [one.handler for one in submitted_sync()] == ["charge"]
