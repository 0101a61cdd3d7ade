"""Faults for a scheduler's process. Each happens once, when a test creates a file of its name in BEAT_FAULTS."""

import os
import signal
from pathlib import Path

import pymysql
from celery import signals


def happens(fault):
    """Whether the test has asked for this fault. That the file is gone tells it that the fault has happened."""
    try:
        Path(os.environ["BEAT_FAULTS"], fault).unlink()
    except (KeyError, FileNotFoundError):
        return False
    return True


def freeze():
    """Stop this process. The file `frozen` gets its id, and that of its fork server."""
    Path(os.environ["BEAT_FAULTS"], "frozen").write_text(f"{os.getpid()} {os.getppid()}")
    os.kill(os.getpid(), signal.SIGSTOP)


def query(connection, sql, *arguments, original=pymysql.Connection.query):
    connection.has_task = getattr(connection, "has_task", False) or "INSERT INTO receiver_outbox" in str(sql)
    return original(connection, sql, *arguments)


def commit(connection, original=pymysql.Connection.commit):
    has_task, connection.has_task = getattr(connection, "has_task", False), False
    if has_task and happens("die before commit"):
        os.kill(os.getpid(), signal.SIGKILL)
    if has_task and happens("freeze before commit"):
        freeze()
    original(connection)
    if has_task and happens("lose the answer"):
        raise pymysql.OperationalError(2013, "Lost connection to MySQL server during query")


@signals.beat_init.connect
def install(**_):
    pymysql.Connection.query, pymysql.Connection.commit = query, commit
