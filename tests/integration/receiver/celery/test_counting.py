"""`queue_declare` without a worker. test_control.py has the count of a worker."""

import copy
import json
from asyncio import to_thread

import pytest
from kombu import Queue
from kombu.exceptions import OperationalError

from receiver.testing import run_tasks
from tests.support.receiver.celery_apps import remote_control_jobs as jobs
from tests.support.receiver.fixtures.process import ReceiverProcess


@pytest.fixture
def channel(shop, monkeypatch):
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", shop.dsn)
    monkeypatch.setitem(jobs.app.conf, "worker_enable_remote_control", False)  # so that no count waits for an answer
    with jobs.app.connection_for_write() as connection:
        yield connection.default_channel


@pytest.mark.long
async def test_a_declaration_is_kombus_tuple_with_the_number_of_due_tasks(channel):
    for options in ({}, {"countdown": -1}, {"countdown": 3600}, {"queue": "Mail"}, {"queue": "邮件 100%"}):
        await to_thread(jobs.mail.apply_async, **options)

    def look():
        declared = channel.queue_declare("mail")
        name, count, consumers = declared
        assert (name, count, consumers) == declared == copy.copy(declared) == ("mail", 2, 0)
        assert (declared.message_count, declared[1], declared._asdict()["message_count"]) == (2, 2, 2)
        assert json.dumps(declared) == '["mail", 2, 0]'
        assert Queue("mail")(channel).queue_declare(passive=True) == ("mail", 2, 0)
        assert [channel._size(one) for one in ("mail", "邮件 100%", "celery")] == [2, 1, 0]

    await to_thread(look)


async def test_tasks_in_orbit_count_if_no_worker_answers(channel, shop, monkeypatch):
    await to_thread(jobs.mail.delay)
    await run_tasks(jobs.app, dsn=shop.dsn)
    await to_thread(jobs.mail.delay)
    await shop.sql("UPDATE receiver_outbox SET state = 'submitted', task_id = REPEAT('a', 32) WHERE state = 'waiting'")
    await to_thread(jobs.mail.delay)
    monkeypatch.setitem(jobs.app.conf, "worker_enable_remote_control", True)
    assert await to_thread(channel._size, "mail") == 2


async def test_only_reading_the_count_needs_the_database(channel, shop):
    await shop.sql("RENAME TABLE receiver_outbox TO away")
    try:
        declared = Queue("mail")(channel).queue_declare()
        assert (declared.queue, declared[0], "mail" in repr(declared)) == ("mail", "mail", True)
        with pytest.raises(OperationalError, match="'mail'") as raised:
            await to_thread(lambda: declared.message_count)
        assert isinstance(raised.value, OSError)
    finally:
        await shop.sql("RENAME TABLE away TO receiver_outbox")


@pytest.mark.long
async def test_with_django_a_task_counts_once_it_is_committed(shop):
    site = {"DJANGO_SETTINGS_MODULE": "tests.support.django_sending.settings", "SITE_DATABASE": shop.dsn}
    async with ReceiverProcess(
        variables=site, module="tests.support.receiver.programs.print_queue_length", own_group=True
    ) as caller:
        assert await caller.ended() == (0, "0 1 1\n"), caller.noise
