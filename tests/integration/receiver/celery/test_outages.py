"""When a sender stops waiting for MySQL. tests/integration/docs/test_production.py has a whole outage."""

import socket
from dataclasses import replace

import pytest
from kombu.exceptions import OperationalError

from receiver.celery import outages
from receiver.outbox.alone import commit


def pauses_until_the_error(monkeypatch, dsn):
    """Send from a task that is told to stop in its third pause."""
    pauses = []

    def pause(seconds):
        pauses.append(seconds)
        return len(pauses) == 3

    monkeypatch.setenv("ORBIT_RECEIVER_DSN", dsn.render())
    with outages.waiting(outages.Waiter(pause)), pytest.raises(OperationalError):
        outages.send(commit, {}, OperationalError)
    with pytest.raises(OperationalError):  # outside of a task, there is no further pause
        outages.send(commit, {}, OperationalError)
    return len(pauses)


def test_a_task_waits_until_it_must_stop(mysql, monkeypatch):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        away = replace(mysql.admin, hosts=(closed.getsockname(),), database="shop")
        assert pauses_until_the_error(monkeypatch, away) == 3


def test_a_wrong_setting_is_no_outage(mysql, monkeypatch):
    assert pauses_until_the_error(monkeypatch, replace(mysql.admin, database="absent")) == 0
