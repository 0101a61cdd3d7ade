"""Chooses a task's connection: Django's if that leads to the receiver's database, or else one of our own."""

from __future__ import annotations

import os
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple
from weakref import WeakKeyDictionary

import pymysql
from pymysql.constants import CLIENT
from sqlalchemy import URL, create_engine, event
from sqlalchemy.orm import sessionmaker

from orbit.mysql.connection.application import choose_session
from orbit.mysql.connection.blocking import connect
from orbit.mysql.dsn import DSN, InvalidDSN
from orbit.mysql.sampling.sample import take_sample
from orbit.runtime.settings import Environment, SettingsError
from orbit.runtime.variables import VARIABLES
from orbit.sdk.errors import InvalidConfiguration
from receiver.app.once import TASK_DSN
from receiver.core.config.names import DSN_VARIABLE
from receiver.django.installed import database_alias, is_django_app_configured, is_django_set_up
from receiver.exactly_once.link import server_of
from receiver.receipts.sessions import SessionTransaction
from receiver.receipts.sources import SessionSource

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from receiver.receipts.transaction import Transaction

_LOCK_TIMEOUT_S: Final = 50
"""MySQL's default, after which `once` looks for a frozen worker that holds its receipt."""
_IDLE_CONNECTIONS: Final = 8

_due_resets: Final[WeakKeyDictionary[Any, list[str]]] = WeakKeyDictionary()


class Choice(NamedTuple):
    """A transaction for `once`, and its driver's module.

    `connection` takes the arguments that `transaction` passes to its function, and returns the driver's connection.

    `reset_later` takes that connection, and the statements that remove a call's @variables and named locks. They must
    last until the COMMIT, but not reach the next task.
    """

    transaction: Transaction
    driver: Any
    connection: Callable[..., Any]
    reset_later: Callable[[Any, list[str]], None]


def choose(read_variables: Callable[[], Mapping[str, str]]) -> Choice:
    """Raises SettingsError if no setting names a MySQL database, and InvalidDSN."""
    if is_django_app_configured() and (choice := _of_django(database_alias())):
        return choice
    dsn = _dsn_from(read_variables)
    if is_django_set_up() and (alias := _alias_for(dsn)) and (choice := _of_django(alias)):
        return choice
    transaction = SessionTransaction(_own_sessions(dsn, os.getpid()))
    return Choice(transaction, pymysql, _connection_of_session, _due_resets.__setitem__)


def check_database() -> None:
    """Raise InvalidConfiguration if a worker has no database for its `exactly_once` tasks. No I/O."""
    if is_django_app_configured():
        return
    try:
        _dsn_from(lambda: VARIABLES)
    except (SettingsError, InvalidDSN) as error:
        raise InvalidConfiguration(f"the worker runs tasks with exactly_once in your database: {error}") from None


def _dsn_from(read_variables: Callable[[], Mapping[str, str]]) -> DSN:
    return TASK_DSN.get() or DSN.parse(Environment(read_variables()).secret(DSN_VARIABLE), source=DSN_VARIABLE)


def _of_django(alias: str) -> Choice | None:
    from django.db import connections

    from receiver.exactly_once.django_transaction import DjangoTransaction

    django: Any = connections[alias]
    if django.vendor != "mysql":
        return None

    def expire(*_: object) -> None:
        """Let Django replace it after the task. A reset would also remove what the application has set there."""
        django.close_at = 0

    return Choice(DjangoTransaction(django), django.Database, lambda: django.connection, expire)


@lru_cache(maxsize=4)
def _alias_for(dsn: DSN) -> str | None:
    from receiver.django.session_settings import find_alias

    return find_alias(dsn)


@lru_cache(maxsize=4)
def _own_sessions(dsn: DSN, _process_id: int) -> SessionSource:
    """Each process has its own pool, because a forked child must not use the connections of its parent."""
    engine = create_engine(
        URL.create("mysql+pymysql", database=dsn.database),
        creator=partial(
            connect,
            dsn,
            autocommit=False,
            row_lock_s=_LOCK_TIMEOUT_S,
            metadata_lock_s=_LOCK_TIMEOUT_S,
            client_flag=CLIENT.FOUND_ROWS,
        ),
        pool_size=_IDLE_CONNECTIONS,
        max_overflow=-1,  # each of the worker's slots needs at most one
        pool_pre_ping=True,
    )

    @event.listens_for(engine, "connect")
    def take_settings_of_handlers(connection: Any, _: object) -> None:
        session = choose_session(server_of(connection), take_sample(dsn, ()), dsn.time_zone)
        with connection.cursor() as cursor:
            cursor.execute(session.set_statement.decode())
            cursor.execute("SET wait_timeout = DEFAULT")  # a task can take its time between two statements

    @event.listens_for(engine, "reset")
    def remove_state_of_call(connection: Any, *_: object) -> None:
        with connection.cursor() as cursor:
            for statement in _due_resets.pop(connection, ()):
                cursor.execute(statement)

    return SessionSource(sessionmaker(engine), _connection_of_session, defer_listeners=False)


def _connection_of_session(session: Any) -> Any:
    return session.connection().connection.dbapi_connection
