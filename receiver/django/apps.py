"""The app's configuration."""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING

from django.apps import AppConfig
from django.db.models.signals import post_migrate, pre_migrate

from receiver.django.under_test import create_test_tables, empty_test_outbox
from receiver.handler.current import AT_BEGIN, BEFORE_TASK

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from receiver.handler.transaction import CallScope


class ReceiverConfig(AppConfig):  # type: ignore[misc]  # - Django ships no types
    """Lends each event's transaction to the ORM."""

    name = "receiver.django"
    label = "receiver"
    verbose_name = "Result Inbox"

    def ready(self) -> None:
        """Install the hooks for handlers and tests, and the check that refuses `outbox.task` inside `atomic`."""
        AT_BEGIN.add(_lend)
        BEFORE_TASK.add(_refuse_statements_in_atomic)
        pre_migrate.connect(create_test_tables, sender=self)
        post_migrate.connect(empty_test_outbox, sender=self)  # Django sends this signal after a flush too


def _lend(call: CallScope, waiting: Sequence[CallScope]) -> Awaitable[None]:
    return _lender()(call, waiting)


@cache
def _lender() -> Callable[[CallScope, Sequence[CallScope]], Awaitable[None]]:
    """Change Django's connections at the first call of a handler, so that a web process keeps them as they are."""
    from receiver.django.lending import install

    return install()


def _refuse_statements_in_atomic() -> None:
    from receiver.django.outbox import refuse_statements_in_atomic

    refuse_statements_in_atomic()
