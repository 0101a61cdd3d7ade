"""Write a Celery remote control command into the table `receiver_control`, and poll that table for its replies.

Each row names an Orbit queue, so that only that queue's workers get the command.

Each call opens its own connection, so it joins no transaction of the application, and no forked process shares it. It
connects with PyMySQL and a DSN, as a worker does. It does so even with Django, whose connections refuse SQL in a thread
with an event loop.
"""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final

import pymysql
from kombu.exceptions import OperationalError
from kombu.utils import json

from orbit.error_numbers import NO_SUCH_TABLE, TABLE_DENIED
from orbit.mysql.connection.primary import is_on_primary
from orbit.runtime.advice import as_typed
from orbit.runtime.settings import Environment, unless_blank
from orbit.runtime.variables import VARIABLES
from receiver.celery.control.replies import serialize_message
from receiver.celery.database import database_variables
from receiver.celery.records import control as table
from receiver.celery.sending.refused import NotOffered
from receiver.celery.sending.writing import configured_queue
from receiver.core.config.logins import load_dsn
from receiver.core.config.names import DSN_VARIABLE
from receiver.core.records.outbox.states import NO_QUEUE
from receiver.core.records.state import RECEIVED_QUEUES
from receiver.django.installed import database_alias, django_settings, is_django_app_configured
from receiver.outbox.dsn_connections import single_connection
from receiver.outbox.request import QUEUE_VARIABLE

if TYPE_CHECKING:
    from collections.abc import Generator, Iterator

    from orbit.mysql.dsn import DSN
    from receiver.celery.messages.conversion import Message

_LOCK_TIMEOUT_S: Final = 5
_REQUIREMENT_BY_ERRNO: Final = {
    NO_SUCH_TABLE: "the table receiver_control: run `receiver migrate` or Django's migrate",
    TABLE_DENIED: "SELECT, INSERT and UPDATE on the table receiver_control, and SELECT on receiver_state",
}
_AMBIGUOUS_QUEUE: Final = (
    f"several queues use this database, so set {QUEUE_VARIABLE} to say whose workers get the command"
)


def write_command(exchange: str, message: Message) -> None:
    """Commit a command.

    Reusing expired rows keeps the table small, although a sender never deletes one.

    Raises NotOffered if the table or a privilege is missing or the queue is ambiguous. Raises kombu's OperationalError
    for other failures, after which the command may have committed.
    """
    queue_id = configured_queue()
    row = table.new_row_parameters(queue_id, exchange, serialize_message(message))
    with _own_cursor(autocommit=False) as cursor:
        if queue_id == NO_QUEUE and cursor.execute(RECEIVED_QUEUES.sql()) > 1:
            raise NotOffered(_AMBIGUOUS_QUEUE)
        if cursor.execute(table.LOCK_EXPIRED.sql()):
            (slot,) = cursor.fetchone()
            cursor.execute(table.OVERWRITE.sql(row | {"slot": slot}))
        else:
            cursor.execute(table.ADD.sql(row))
        cursor.connection.commit()


def read_replies(ticket: str) -> Generator[Message | None, None, None]:
    """Yield each reply to the command with this ticket once, and None whenever a poll finds no new one.

    This goes on until the caller closes it, and raises what `write_command` raises.
    """
    queue_id = configured_queue()
    seen_ids: set[str] = set()
    while True:
        with _own_cursor(autocommit=True) as cursor:
            while True:
                cursor.execute(table.READ.sql(table.read_parameters(queue_id, ticket, seen_ids)))
                rows = cursor.fetchall()
                for message_id, _, text in rows:
                    seen_ids.add(message_id)
                    yield json.loads(text)
                if not rows:
                    yield None
                    if not is_on_primary(cursor.connection):
                        # The server has become read-only, as after a switchover. The workers now write their replies
                        # on another server, so connect again.
                        break


@contextmanager
def _own_cursor(*, autocommit: bool) -> Iterator[Any]:
    dsn = _dsn_of_django() if is_django_app_configured() else load_dsn(database_variables())
    try:
        with single_connection(
            dsn, autocommit=autocommit, lock_s=_LOCK_TIMEOUT_S, answer_s=2 * _LOCK_TIMEOUT_S
        ) as connection:
            yield connection.cursor()
    except pymysql.MySQLError as error:
        if error.args and error.args[0] in _REQUIREMENT_BY_ERRNO:
            raise NotOffered(as_typed(f"remote control needs {_REQUIREMENT_BY_ERRNO[error.args[0]]}")) from error
        raise OperationalError(f"remote control cannot use the database: {error}") from error


def _dsn_of_django() -> DSN:
    """Return the DSN of Django's database.

    This only reads the settings, because a health check that pings the workers may not call `django.setup()`.
    """
    from django.db import connections

    from receiver.django.config import get_database_name, register_database

    database = connections.settings[database_alias()]
    variables = {
        name: str(unless_blank(VARIABLES, name) or getattr(django_settings(), name, None) or "")
        for name in (DSN_VARIABLE, f"{DSN_VARIABLE}_FILE")
    }
    configured_dsn = Environment(variables).optional_secret(DSN_VARIABLE)
    dsn = load_dsn(variables | register_database(database, configured_dsn))
    # During Django's tests, this is the name of the test database, so that no command reaches the real workers.
    return dsn.with_database(get_database_name(database))
