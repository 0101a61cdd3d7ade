from django.db import connection, transaction
from django.test import TransactionTestCase

from receiver import metadata
from receiver.django import outbox
from receiver.testing import submitted_sync


class Tables(TransactionTestCase):
    def test_all_exist_although_no_migration_has_run(self):
        assert set(connection.introspection.table_names()) == metadata.tables.keys()

    def test_a_task_is_written_ahead_by_its_priority(self):
        with transaction.atomic(), connection.cursor() as cursor:
            outbox.submit("charge", {}, key="order-1", priority=9)
            cursor.execute("SELECT TIMESTAMPDIFF(DAY, due_at, created_at) FROM receiver_outbox")
            assert cursor.fetchone() == (9,)
        assert [one.key for one in submitted_sync()] == ["order-1"]
