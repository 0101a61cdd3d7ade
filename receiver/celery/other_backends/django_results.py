"""Make the backend of django-celery-results retry its queries during an outage of MySQL, while a task runs.

Otherwise, a task whose work is done would fail when it stores its state. Celery's `result_backend_always_retry` does
not cover that, and the backend has no hook for it.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from kombu.exceptions import EncodeError

from receiver.django.installed import has_transaction
from receiver.outbox.outages import is_outage, retry_during_outage

_MIN_CHARACTERS_TO_MEASURE: Final = 64 * 1024
"""`_check_size` costs a query, so it skips a statement whose values have fewer characters than this."""


class _RetryableCall:
    def __init__(self, function: Callable[[], object], connection: Any) -> None:
        self._function, self._connection = function, connection
        self._is_retry = False

    def run(self) -> object:
        with self._connection.execute_wrapper(self._execute):
            return self._function()

    def prepare_retry(self, error: Exception) -> bool:
        """Return whether to retry. If so, close the connection, as Django never replaces a broken one."""
        from django.db import Error

        if not (isinstance(error, Error) and is_outage(error)):
            return False
        with suppress(Error):
            self._connection.close()
        self._is_retry = True
        return True

    def _execute(self, execute: Callable[..., object], sql: str, values: Any, many: bool, context: Any) -> object:
        if not many:
            _check_size(sql, values or (), context)
        return execute(sql, values, many, context)


class _ApplyChordCall(_RetryableCall):
    def run(self) -> object:
        from django.db import IntegrityError

        try:
            return super().run()
        except IntegrityError:
            if self._is_retry:  # an earlier attempt has committed, and only its answer was lost
                return None
            raise


class _ChordPartReturnCall(_RetryableCall):
    """A call of `on_chord_part_return`, which decrements the chord's counter of unfinished tasks.

    It is not retried if its COMMIT may have succeeded, because that could count a task of the header twice.
    """

    _may_have_committed = False

    def prepare_retry(self, error: Exception) -> bool:
        return super().prepare_retry(error) and not self._may_have_committed

    def _execute(self, execute: Callable[..., object], *statement: Any) -> object:
        if not self._connection.in_atomic_block:
            return super()._execute(execute, *statement)
        self._may_have_committed = False
        result = super()._execute(execute, *statement)
        self._may_have_committed = True  # the COMMIT follows, unless another statement does
        return result


# Reads are retried too. The last task of a chord's header reads the others' results, and would take an error there for
# a task that has failed.
_CALL_CLASS_BY_METHOD: Final[Mapping[str, type[_RetryableCall]]] = {
    **dict.fromkeys(("store_result", "forget", "save_group", "delete_group", "cleanup"), _RetryableCall),
    **dict.fromkeys(("get_task_meta", "get_group_meta"), _RetryableCall),
    "apply_chord": _ApplyChordCall,
    "on_chord_part_return": _ChordPartReturnCall,
}


def retry_during_outages(backend: Any) -> None:
    """Wrap the methods of a backend, if it is that of django-celery-results. Safe to repeat."""
    module = sys.modules.get("django_celery_results.backends.database")
    if module is not None and isinstance(backend, module.DatabaseBackend) and "store_result" not in vars(backend):
        for name in _CALL_CLASS_BY_METHOD:
            setattr(backend, name, partial(_call_with_retries, backend, name))


def _call_with_retries(backend: Any, name: str, /, *args: object, **kwargs: object) -> object:
    from django.db import connections, router

    function = partial(getattr(type(backend), name), backend, *args, **kwargs)
    connection = connections[router.db_for_write(backend.TaskModel)]
    # An outage also loses the application's open transaction, which repeating this one call would not bring back.
    if connection.vendor != "mysql" or has_transaction(connection):
        return function()
    call = _CALL_CLASS_BY_METHOD[name](function, connection)
    return retry_during_outage(call.run, call.prepare_retry)


def _check_size(sql: str, values: Sequence[object], context: Mapping[str, Any]) -> None:
    """Raise EncodeError for a statement that MySQL would answer by closing the connection, which looks like an outage.

    With this exception, Celery fails the task as for any other value that its backend cannot store.
    """
    if sum(len(value) for value in values if isinstance(value, str | bytes)) < _MIN_CHARACTERS_TO_MEASURE:
        return
    connection = context["connection"]
    with connection.cursor() as cursor:
        cursor.execute("SELECT @@max_allowed_packet")
        (max_packet_bytes,) = cursor.fetchone()
    # `literal` escapes a value as it will be sent. mysqlclient and PyMySQL have it, but Oracle's connector does not.
    literal = getattr(connection.connection, "literal", repr)
    texts = [sql, *map(literal, values)]
    size = sum(len(text.encode(errors="surrogateescape") if isinstance(text, str) else text) for text in texts)
    if size >= max_packet_bytes:
        raise EncodeError(
            f"storing the result takes {size} bytes, but MySQL's max_allowed_packet is {max_packet_bytes}; raise that"
            " setting, or store the data elsewhere and return its key"
        )
