"""Our result backend in a process with Django, which reads and writes on connections of its own."""

from asyncio import to_thread
from dataclasses import replace

import pytest

from tests.support.database.admin import sql
from tests.support.django_celery.site import Site

pytestmark = pytest.mark.long

BACKEND = {"CELERY_RESULT_BACKEND": "receiver.celery:Backend"}

BESIDE_THE_APPLICATION = """
import asyncio, os
from django.db import connection, transaction

def read(task_id):
    return app.AsyncResult(task_id).info

with transaction.atomic():
    connection.cursor().execute("SELECT * FROM receiver_results")
    note.update_state("small", "PROGRESS", "é")
    note.update_state("large", "PROGRESS", "x" * 600_000)
    assert (read("small"), len(read("large"))) == ("é", 600_000)
    transaction.set_rollback(True)
assert read("small") == "é"

async def view():
    note.update_state("async", "PROGRESS", 1)
    return read("async")

assert asyncio.run(view()) == 1

child = os.fork()
own, value = ("async", 1) if child else ("small", "é")
is_right = False
try:
    is_right = all(read(own) == value for _ in range(200))
finally:
    if not child:
        os._exit(not is_right)
assert is_right and os.waitpid(child, 0)[1] == 0
"""


async def test_a_state_is_seen_in_a_transaction_in_an_async_view_and_after_a_fork(shop, tmp_path):
    site = Site(shop.run_dsn, tmp_path)
    site.settings = BACKEND
    await site.run(f"exec({BESIDE_THE_APPLICATION!r}, dict(app=app, note=note))")


AS_A_TENANT = """
from celery import chord
from django.db import connection, transaction
from receiver.testing import run_tasks_sync

connection.cursor().execute("USE {tenant}")
for rolls_back in (True, False):
    with transaction.atomic():
        result = chord([large.s(1), large.s(300_000)], note.si("callback")).delay()
        result.parent.save()
        transaction.set_rollback(rolls_back)
while run_tasks_sync(app, dsn={dsn!r}):
    pass
assert result.state == "SUCCESS"
assert list(map(len, app.GroupResult.restore(result.parent.id).get(timeout=0))) == [1, 300_000]
"""


async def test_a_tenant_s_chord_commits_with_its_transaction_in_the_shared_tables(shop, mysql, tmp_path):
    tenant = await to_thread(mysql.create_database, "tenant")
    configured = replace(tenant.admin, database=shop.run_dsn.database)
    site = Site(configured, tmp_path)
    site.settings = BACKEND | {"RECEIVER_SHARED_OUTBOX": True}
    await site.run(AS_A_TENANT.format(tenant=tenant.admin.database, dsn=configured.render()))
    await to_thread(mysql.drop_database, tenant)
    assert await sql(configured, "SELECT state FROM receiver_joins") == [("closed",)]
    assert site.calls() == {"callback": 1}
