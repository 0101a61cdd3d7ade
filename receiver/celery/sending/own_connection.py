"""Read and write on a separate connection, independently of any transaction that the caller has open.

The connections come from a pool of our own, which connects with Django's settings, or else with the DSN in the
environment or in Celery's settings.

A lost connection raises kombu's OperationalError, which is what Celery raises when a broker cannot be reached.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from contextvars import Context
from typing import TYPE_CHECKING, Any, Final

from celery.exceptions import ImproperlyConfigured
from kombu.exceptions import OperationalError

from orbit.runtime.settings import SettingsError
from orbit.sdk.runner.current import reraising_interruption
from receiver.celery.database import database_variables
from receiver.celery.sending import outages
from receiver.django import own_pool
from receiver.django.installed import database_alias, is_django_app_configured

if TYPE_CHECKING:
    from receiver.outbox.connections import OwnConnections
    from receiver.outbox.records.inserts import CompanionWrite

_ADVICE_FOR_TESTS: Final = 'For tests without MySQL, add this line to their settings: {} = "cache+memory://"'


def get_pool() -> OwnConnections:
    """Return the pool of this process. Its methods alone do not wait for an outage to end. Raises SettingsError."""
    return own_pool.get_pool(database_variables)


@reraising_interruption()
def commit(row: dict[str, Any] | None, before: Sequence[CompanionWrite]) -> None:
    """Execute the statements in `before`, insert a task's `row` into the outbox if there is one, and commit.

    Raises kombu's OperationalError, and Django's errors.
    """
    # Without a `row`, the caller is the result backend, and only for that does the advice on a missing database fit.
    with _explain_missing_database() if row is None else nullcontext():
        # A guard refuses or reports a result handler's writes through any other connection, and recognises a handler by
        # a context variable. This write is intended, so it runs in an empty `Context`, where the guard sees no handler.
        outages.call_with_retries(Context().run, lambda: get_pool().send(row, OperationalError, before))


@reraising_interruption()
def fetch(query: str, values: Mapping[str, Any]) -> list[tuple[Any, ...]]:
    """Return the committed rows of a query. Raises kombu's OperationalError."""
    with _explain_missing_database():
        return outages.call_with_retries(lambda: get_pool().fetch(query, values, OperationalError))


@contextmanager
def _explain_missing_database() -> Iterator[None]:
    """Raise ImproperlyConfigured if the result backend has no MySQL, as in tests that only change the transport."""
    if is_django_app_configured():
        from django.db import connections

        if connections[database_alias()].vendor != "mysql":
            advice = _ADVICE_FOR_TESTS.format("CELERY_RESULT_BACKEND")
            raise ImproperlyConfigured(f"the result backend needs MySQL in DATABASES[{database_alias()!r}]. {advice}")
    try:
        yield
    except SettingsError as error:
        problem = f"the result backend needs its database: {error}. {_ADVICE_FOR_TESTS.format('result_backend')}"
        raise ImproperlyConfigured(problem) from None
