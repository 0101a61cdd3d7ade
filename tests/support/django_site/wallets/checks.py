"""The site's own tests of Celery on the outbox."""

import asyncio
from contextlib import suppress

from asgiref.sync import async_to_sync
from django.db import connection, connections, transaction
from django.test import TransactionTestCase
from kombu.exceptions import EncodeError

from orbit.mysql.dsn import DSN
from orbit.mysql.errors import CommitUnconfirmed
from receiver.django import app
from receiver.django.config import get_test_dsn
from receiver.testing import apply, apply_sync, make_event, run_tasks_sync, submitted_sync
from tests.support.django_site.shop.models import Thing
from tests.support.django_site.wallets.tasks import attach, credit, hasty, patient, receipt, weigh
from toxiproxy import DropCommitOk, MySQLProxy


async def view(name):
    receipt.delay(name)


class Sending(TransactionTestCase):
    databases = "__all__"

    def names(self):
        run_tasks_sync(app)
        return sorted(Thing.objects.values_list("name", flat=True))

    def test_a_task_follows_the_open_transaction_also_through_async_code(self):
        for name in ("kept", "undone"):
            with suppress(KeyError), transaction.atomic():
                receipt.delay(name)
                async_to_sync(view)(f"async {name}")
                {"kept": None}[name]
        self.assertEqual(self.names(), ["receipt for async kept", "receipt for kept"])

    def test_without_a_transaction_it_commits_at_once(self):
        asyncio.run(view("async"))
        with transaction.atomic():
            receipt.delay_on_commit("afterwards")
        self.assertEqual(self.names(), ["receipt for afterwards", "receipt for async"])

    def test_a_lost_connection_is_replaced(self):
        with connection.cursor() as own, connections["second"].cursor() as other:
            own.execute("SELECT CONNECTION_ID()")
            other.execute("KILL %s", own.fetchone())
        killed = connection.connection
        receipt.delay("a")
        self.assertIsNot(connection.connection, killed)
        self.assertEqual(self.names(), ["receipt for a"])

    def test_a_retry_outlasts_the_rollback_that_it_causes(self):
        patient.delay()
        self.assertEqual(self.names(), ["receipt for 1", "try 1"])

    def test_a_body_can_send_a_task_that_commits_at_once(self):
        hasty.delay("a")
        with self.assertRaises(KeyError):
            run_tasks_sync(app)
        self.assertEqual(self.names(), ["receipt for a"])

    def test_a_body_commits_with_its_tasks_or_not_at_all(self):
        credit.delay("a", 1)
        self.assertEqual(self.names(), ["a", "receipt for a"])
        before = len(submitted_sync())
        credit.delay("b", 0)
        with self.assertRaises(AssertionError):
            run_tasks_sync(app)
        self.assertEqual((self.names(), len(submitted_sync())), (["a", "receipt for a"], before + 1))

    def test_a_large_message_goes_with_its_task_on_every_way(self):
        attachment = b"\xff" * 400_000
        for name in ("kept", "undone"):
            with suppress(KeyError), transaction.atomic():
                weigh.delay(name, attachment)
                {"kept": None}[name]
        weigh.delay("alone", attachment)
        attach.delay(600_000)
        self.assertEqual(self.names(), ["alone 400000", "body 600000", "kept 400000"])
        with connection.cursor() as cursor:
            self.assertEqual(cursor.execute("SELECT DISTINCT sha256 FROM receiver_bodies"), 3)


class InAHandler(TransactionTestCase):
    def sent(self):
        with connection.cursor() as cursor:
            return cursor.execute("SELECT 1 FROM receiver_outbox")

    def test_each_row_has_its_task_although_answers_to_commits_are_lost(self):
        def handler(_, event):
            Thing.objects.create(name=event.key)
            transaction.on_commit(lambda: 1 / 0)  # like a crash, this keeps later callbacks from running
            receipt.delay_on_commit(event.key)

        async def store(dsn):
            async with MySQLProxy(*dsn.hosts[0]) as proxy:
                through = dsn.with_host("127.0.0.1", proxy.port).render()
                for number in range(60):
                    event = make_event(key=str(number))
                    if number % 20 == 1:
                        armed = proxy.arm(DropCommitOk())
                        with suppress(CommitUnconfirmed):
                            await apply(handler, event, dsn=through)
                        assert armed.fired
                    await apply(handler, event, dsn=dsn.render())

        with self.assertLogs("receiver", "ERROR"):
            asyncio.run(store(DSN.parse(get_test_dsn())))
        self.assertEqual((Thing.objects.count(), self.sent()), (60, 60))

    def test_the_task_is_sent_as_at_the_end_of_the_transaction(self):
        def handler(tx, _):
            with suppress(KeyError), transaction.atomic():
                receipt.delay_on_commit("undone")
                raise KeyError
            with suppress(KeyError), tx.session.begin_nested():
                receipt.delay_on_commit("undone too")
                raise KeyError
            receipt.delay_on_commit(names := [])
            names.append("added later")

        apply_sync(handler, make_event())
        run_tasks_sync(app)
        self.assertEqual(Thing.objects.get().name, "receipt for ['added later']")

    def test_a_task_that_cannot_be_sent_fails_the_result(self):
        async def handler(_, event):
            await Thing.objects.acreate(name=event.key)
            receipt.delay_on_commit("a" if event.key == "good" else object())

        apply_sync(handler, make_event(key="good"))
        self.assertRaises(EncodeError, apply_sync, handler, make_event(key="bad"))
        self.assertEqual((Thing.objects.get().name, self.sent()), ("good", 1))
