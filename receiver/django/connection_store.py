"""Give the code of a handler the connection of `lending`, in place of Django's own to the receiver's database.

This needs no entry in INSTALLED_APPS. Each process that has both Django and the receiver imports this module, so the
larger ones are only imported when a handler runs, and a web process keeps its connections as they are.
"""

from __future__ import annotations

import sys
from functools import cache
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

from orbit.mysql.sampling.frameworks import SAMPLE_HOOKS
from receiver.core.handler.current import AFTER_CALL_HOOKS, BEFORE_CALL_HOOKS, CURRENT_CALL
from receiver.django.installed import database_alias, is_django_app_ready, is_django_set_up

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.mysql.connection.application import Sample
    from orbit.mysql.dsn import DSN
    from receiver.core.handler.scope import CallScope

_OTHER_DATABASE: Final = "Django's database is not the receiver's, so its rows cannot commit with the event"


def install_hooks() -> None:
    """Call this once `django.db` is imported."""
    SAMPLE_HOOKS[_sample_project] = is_django_set_up
    BEFORE_CALL_HOOKS.add(_before_call)
    AFTER_CALL_HOOKS.add(_after_call)
    if CURRENT_CALL.get() is not None:
        _replace_store()


def _sample_project(dsn: DSN) -> Sample | None:
    from receiver.django.session_settings import sample_project

    return sample_project(dsn)


async def _before_call(call: CallScope, earlier_calls: Sequence[CallScope]) -> None:
    _replace_store()
    if (alias := call.dbapi.application.source) is not None:
        await _lending().lend_transaction(call, alias, earlier_calls)


@cache
def _lending() -> Any:
    return import_module("receiver.django.lending")


async def _after_call(call: CallScope) -> None:
    if call.django_state is not None:
        await call.django_state.send_tasks()


@cache
def _replace_store() -> None:
    connections = sys.modules["django.db"].connections
    connections._connections = _ConnectionStore(connections._connections)  # noqa: SLF001


class _ConnectionStore:
    """Replaces Django's per-thread store of connections. The code of a call gets the call's wrapper in any thread."""

    def __init__(self, original_store: object) -> None:
        vars(self)["_original_store"] = original_store

    def __getattr__(self, name: str) -> Any:
        if (call := CURRENT_CALL.get()) is not None:
            if call.django_state is None:
                _check_unlent_use(call, name)
            elif name == call.django_state.alias:
                return call.django_state.wrapper
        return getattr(self._original_store, name)

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self._original_store, name, value)

    def __delattr__(self, name: str) -> None:
        delattr(self._original_store, name)


def _check_unlent_use(call: CallScope, alias: str) -> None:
    """Raise unless a call to which nothing was lent may have Django's own connection.

    If Django was set up late, as by this call, the transaction is repeated on a connection with Django's settings.
    """
    if not is_django_set_up():  # Django looks at its connections while it loads the models, and cannot begin again
        return
    from orbit.mysql.errors import Kind, StatementFailed
    from receiver.core.inbox.calls.rescheduled import RUN_ALONE
    from receiver.django.session_settings import possible_aliases

    transaction = call.dbapi.transaction
    if alias in possible_aliases(transaction.dsn):
        if call.dbapi.ended:
            call.dbapi.refuse_late_use()
        transaction.ran_application = True  # so the lane hangs up, and its next connection asks for the settings again
        raise transaction.doom(StatementFailed(None, Kind.RETRY, RUN_ALONE))
    if is_django_app_ready() and alias == database_alias():
        call.dbapi.refuse(_OTHER_DATABASE)
