"""Many states are read with one statement."""

from asyncio import to_thread

import pytest
from celery.backends.base import BaseKeyValueStoreBackend
from pymysql.cursors import Cursor

from tests.support.receiver.fixtures.celery_site import make_site, site  # noqa: F401 - fixtures

# ruff: noqa: F811 - fixtures


@pytest.fixture
def at_once(monkeypatch):
    """A function that calls another, and checks that this sends one statement."""
    sent, execute = [], Cursor.execute
    monkeypatch.setattr(Cursor, "execute", lambda *arguments: sent.append(arguments) or execute(*arguments))

    def call(function, *arguments):
        sent.clear()
        value = function(*arguments)
        assert len(sent) == 1
        return value

    return call


async def test_a_group_and_airflow_read_their_states_with_one_statement(site, at_once):
    await to_thread(check_reads, site, at_once)


def check_reads(site, at_once):
    app, backend = site.app, site.app.backend
    for name in "abc":
        backend.mark_as_done(name, name.upper())
    assert app.AsyncResult("d").state == "PENDING"  # the connection now knows its server's version

    def group_of(names):
        return app.GroupResult("group", [app.AsyncResult(name) for name in names])

    answers = {"ready": False, "waiting": True, "successful": False, "failed": False, "completed_count": 3}
    assert {name: at_once(getattr(group_of("abcd"), name)) for name in answers} == answers
    assert at_once(group_of("abc").join) == at_once(group_of("abc").get) == ["A", "B", "C"]

    assert isinstance(backend, BaseKeyValueStoreBackend)
    missing, found = at_once(backend.mget, [backend.get_key_for_task(name) for name in "da"])
    assert (missing, backend.decode_result(found)["task_id"]) == (None, "a")

    group = group_of("ad")
    assert not group.ready()
    group.join(timeout=0, callback=lambda *_: backend.mark_as_done("d", "D"))
    assert group.ready()
