"""Calls the function of an `exactly_once` task inside `once`.

In these functions, `function` is the user's, and `call` calls it with its arguments and a given `tx`.
"""

from __future__ import annotations

import logging
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from functools import partial, wraps
from typing import TYPE_CHECKING, Any, Final

from asgiref.sync import async_to_sync, sync_to_async
from sqlalchemy.util import greenlet_spawn

from orbit.runtime.settings import SettingsError
from orbit.runtime.variables import VARIABLES
from orbit.sdk.runner.current import ATTEMPT
from receiver.core.context.origin import ORIGIN
from receiver.core.handler.checks.own_sessions import install_session_hooks
from receiver.core.handler.checks.watch import install_hooks
from receiver.core.handler.current import CURRENT_CALL
from receiver.core.handler.running.lock_advice import explain_with_lock
from receiver.core.handler.sessions.joined_dbapi import EnclosingSavepoints
from receiver.core.handler.sql.dbapi import OPEN_SAVEPOINTS
from receiver.core.handler.sql.guard import NotAllowed
from receiver.core.orm.watch import checking_statements
from receiver.core.settings import load_mistakes
from receiver.django.installed import is_django_app_configured, is_django_set_up
from receiver.exactly_once import connections, first_value, previous_release, stale_arguments
from receiver.exactly_once.left_rows import stopping_for_left_rows
from receiver.exactly_once.link import Link
from receiver.exactly_once.origins import origin_of
from receiver.exactly_once.transaction import TaskTransaction, await_with_tx, call_with_tx
from receiver.receipts.decorator import dispatch_call
from receiver.receipts.deferred_tasks import passing_tasks_to
from receiver.receipts.runs import current_run

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping

    from receiver.core.orm.after_commit import WaitingCommit


_standard_log: Final = logging.getLogger("receiver.once")
_OPEN_TX: Final[ContextVar[TaskTransaction | None]] = ContextVar("receiver_exactly_once_tx", default=None)


def call_once(function: Callable[..., Any], call: Callable[[Any], Any], *, is_async: bool = False) -> Any:
    """Return the function's value, from a call that has committed now or in an earlier attempt of the running task.

    This blocks. Raises what `once` raises, and SettingsError if the process has no database.
    """
    run = current_run("exactly_once")
    assert run is not None, "a worker calls it"
    run.is_wholly_in_once = True
    choice, origin = connections.choose(run.variables), origin_of(run)

    @wraps(function)
    def in_transaction(*passed: object) -> Any:
        origin.task_counters.clear()  # `once` repeats the call after a deadlock
        with (
            _open_tx(choice, passed, is_async=is_async) as tx,
            stopping_for_left_rows(tx.connection.link, run),
        ):
            stale_arguments.stop_if_stale(tx, run)
            previous_release.mark_as_committed(tx, run)
            value = async_to_sync(await_with_tx)(tx, call) if is_async else call_with_tx(tx, call)
            first_value.hold_result_if_it_differs(tx, value)
            return value

    token = ORIGIN.set(origin)
    run.is_in_exactly_once = True
    try:
        return dispatch_call(choice.transaction, in_transaction, (), {}, key="", digest=None)
    finally:
        run.is_in_exactly_once = False
        origin.has_ended = True
        ORIGIN.reset(token)


async def await_once(function: Callable[..., Any], call: Callable[[Any], Any]) -> Any:
    """`call_once` for an async function. Safe to cancel: that cancels the function, and rolls it back."""
    # With Django, the worker gives each task a thread for the ORM, and closes that thread's connection afterwards.
    return await sync_to_async(call_once, thread_sensitive=is_django_set_up())(function, call, is_async=True)


def call_eagerly(call: Callable[[Any], Any], read_variables: Callable[[], Mapping[str, str]]) -> Any:
    """Call a function in a transaction without a receipt, or with None for `tx` in a test that has no MySQL.

    Inside another task with `tx`, or a result function, this is a savepoint. Another connection would wait for their
    locks.
    """
    if (outer := _OPEN_TX.get()) is not None:
        with outer.session.begin_nested():
            return call(outer)
    if (of_handler := CURRENT_CALL.get()) is not None:
        with of_handler.session.sync_session.begin_nested():
            return call(of_handler.sync_transaction)
    try:
        choice = connections.choose(read_variables)
    except SettingsError:
        choice = None
    if choice is None:
        return call(None)

    def in_transaction(*passed: object) -> Any:
        with _open_tx(choice, passed, is_async=False) as tx:
            return call_with_tx(tx, call)

    return choice.transaction.call_without_receipt(in_transaction, (), {})


@contextmanager
def _open_tx(choice: connections.Choice, passed: tuple[object, ...], *, is_async: bool) -> Iterator[TaskTransaction]:
    """Yield `tx` on the open transaction of `choice`. Raise the link's failure, even if the block has caught it."""
    # An eager call runs in a test, whose fixtures may write as they like.
    accepts = ATTEMPT.get() is None or load_mistakes(VARIABLES).accept_outside_writes
    link = Link(choice.connection(*passed), choice.driver, is_async=is_async, accepts_outside_writes=accepts)
    commits: dict[WaitingCommit, EnclosingSavepoints] = {}
    tx = TaskTransaction(link, lambda commit: commits.setdefault(commit, EnclosingSavepoints()))
    install_hooks()
    install_session_hooks()
    try:
        with ExitStack() as stack:
            stack.callback(OPEN_SAVEPOINTS.reset, OPEN_SAVEPOINTS.set(()))
            stack.callback(_end, link, choice)
            stack.callback(tx._release)  # noqa: SLF001 - hidden from users only
            stack.callback(_OPEN_TX.reset, _OPEN_TX.set(tx))
            stack.enter_context(checking_statements(link.check_statement))
            if not is_django_app_configured():  # with it, tasks are sent on Django's connection anyway
                stack.enter_context(passing_tasks_to(partial(_write_task, tx)))
            yield tx
        if link.failure is not None:
            raise link.failure
    except Exception as error:
        for commit in commits:
            _in_place_of_function(commit.announce_rollback, is_async=is_async)
        explain_with_lock(error)
        if type(link.failure) is NotAllowed:  # its text is ours, but a worker only logs an exception's class
            _standard_log.error("exactly_once: %s", link.failure)
        # After a deadlock, a rollback to a savepoint fails too, and would hide the reason to repeat the call.
        if isinstance(link.failure, Exception) and choice.transaction.errno_of(link.failure) is not None:
            raise link.failure from None
        raise
    for commit, enclosing in commits.items():
        announce = commit.announce_rollback if enclosing.were_rolled_back else commit.announce_commit
        choice.transaction.on_commit(partial(_in_place_of_function, announce, is_async=is_async))


def _end(link: Link, choice: connections.Choice) -> None:
    link.end()
    if statements := link.guard.reset_statements():
        choice.reset_later(link.real, statements)


def _in_place_of_function(listeners: Callable[[], None], *, is_async: bool) -> None:
    """Those of an async session expect the event loop."""
    if is_async:
        async_to_sync(greenlet_spawn)(listeners)
    else:
        listeners()


def _write_task(tx: TaskTransaction, write: Callable[[Any], object]) -> None:
    write(tx.connection)
