"""Read and write on connections of our own, whatever transaction the caller has: Django's kind, or else the DSN's.

The modules for that are imported late: a sender with Django loads no SQLAlchemy, and one without it has no Django.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextvars import Context
from typing import TYPE_CHECKING, Any

from kombu.exceptions import OperationalError

from receiver.celery import outages
from receiver.django.installed import is_configured

if TYPE_CHECKING:
    from receiver.outbox.insert import Write


def commit(row: dict[str, Any] | None, before: Sequence[Write]) -> None:
    """Commit statements, and a task's row if there is one. Raises kombu's OperationalError, and Django's errors."""
    if is_configured():
        from receiver.django.sending import send_alone as send
    else:
        from receiver.outbox.alone import commit as send
    # In an empty context, because a result function may not write through another connection, and this one is meant.
    outages.call(Context().run, send, row, OperationalError, before)


def fetch(query: str, values: Mapping[str, Any]) -> list[tuple[Any, ...]]:
    """Return the committed rows of a query. Raises kombu's OperationalError."""
    if is_configured():
        from receiver.django.sending import fetch_alone as read
    else:
        from receiver.outbox.alone import fetch as read
    return outages.call(read, query, values, OperationalError)
