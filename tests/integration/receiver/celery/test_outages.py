"""When a sender stops waiting for MySQL. tests/faults/database/test_celery_waits.py has whole outages."""

import socket
from dataclasses import replace

import pytest
from kombu.exceptions import OperationalError

from orbit.mysql.connection.blocking import connect
from orbit.sandbox.mysql.server import admin_cursor
from receiver.celery.sending import outages
from receiver.outbox.dsn_connections import DSNConnections
from receiver.outbox.outages import OutageWaiter, waiting_out_outages


def pauses_until_the_error(monkeypatch, dsn):
    """Send from a task that is told to stop in its third pause."""
    pauses = []

    def pause(seconds):
        pauses.append(seconds)
        return len(pauses) == 3

    monkeypatch.setenv("ORBIT_RECEIVER_DSN", dsn.render())
    with waiting_out_outages(OutageWaiter(pause)), pytest.raises(OperationalError):
        outages.call_with_retries(DSNConnections().send, {}, OperationalError)
    with pytest.raises(OperationalError):  # outside of a task, there is no further pause
        outages.call_with_retries(DSNConnections().send, {}, OperationalError)
    return len(pauses)


def test_a_task_waits_until_it_must_stop(mysql, monkeypatch):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        away = replace(mysql.admin, hosts=(closed.getsockname(),), database="shop")
        assert pauses_until_the_error(monkeypatch, away) == 3


def test_a_wrong_setting_is_no_outage(mysql, monkeypatch):
    assert pauses_until_the_error(monkeypatch, replace(mysql.admin, database="absent")) == 0


def test_an_account_without_a_free_connection_is_an_outage(mysql, monkeypatch):
    database = mysql.create_database("full")
    dsn = mysql.create_account(database, ["INSERT"])
    with admin_cursor(mysql.admin) as cursor:
        cursor.execute("ALTER USER %s WITH MAX_USER_CONNECTIONS 1", [dsn.user])
    with connect(dsn, autocommit=True, row_lock_s=1, metadata_lock_s=1):
        assert pauses_until_the_error(monkeypatch, dsn) == 3
    mysql.drop_database(database)
