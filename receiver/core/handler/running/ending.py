"""Runs the callbacks that wait for the outcome of the transaction in which handlers have run.

The receiver commits that transaction itself, unseen by SQLAlchemy and Django. These callbacks tell both libraries
afterwards whether it has committed, so that their listeners, their plugins and Django's `on_commit` callbacks run.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING, Final

from sqlalchemy.util import greenlet_spawn

from orbit.runtime.logs import get_logger
from orbit.sdk.usercode.exceptions import class_name, details, line_of
from receiver.core.handler.current import CURRENT_CALL

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from receiver.core.handler.scope import CallScope
    from receiver.core.inbox.calls.run import TransactionOutcome

CALLBACK_TIMEOUT_S: Final = 30.0
"""How long the receiver waits for a callback. After that, a callback in a thread runs on, but nobody waits for it."""
IN_DOUBT_TIMEOUT_S: Final = 1.0
"""How long the receiver waits for a callback after an unconfirmed COMMIT.

Our callback for Django can then block in its thread until the MySQL session of that COMMIT can no longer commit. The
receiver should try the transaction again without waiting that long.
"""
_THREAD_RETRY_S: Final = 0.1

_log: Final = get_logger("receiver.handler.ending")  # users' filters know this name


async def run_outcome_callbacks(calls: Sequence[CallScope], outcome: TransactionOutcome) -> None:
    """Run the `outcome_callbacks` of the handler calls, in order. Their errors are logged, and not raised.

    If this is cancelled, the remaining callbacks are skipped, as they are when the process dies.
    """
    calls_left = len(calls)
    try:
        for call in calls:
            # The callbacks call `commit()` to let the libraries' listeners run, so the connection must now accept it.
            call.dbapi.is_reporting_outcome = True
            for callback, in_thread in call.outcome_callbacks:
                await _run_when_possible(
                    call, partial(_call_and_log_errors, callback, outcome), outcome, in_thread=in_thread
                )
            calls_left -= 1
    except asyncio.CancelledError:
        _log.error("on_commit callbacks not run", reason="the receiver is stopping", calls=calls_left)
        raise


async def _run_when_possible(
    call: CallScope, callback: Callable[[], None], outcome: TransactionOutcome, *, in_thread: bool
) -> None:
    """Wait for as long as the system allows no further thread. Nothing would repeat a callback that is skipped."""
    while True:
        try:
            return await _run_callback(call, callback, outcome, in_thread=in_thread)
        except RuntimeError:  # the callback has not begun, because it raises none of its own errors
            await asyncio.sleep(_THREAD_RETRY_S)


async def _run_callback(
    call: CallScope, callback: Callable[[], None], outcome: TransactionOutcome, *, in_thread: bool
) -> None:
    context = call.context.copy()
    try:
        async with asyncio.timeout(IN_DOUBT_TIMEOUT_S if outcome.committed is None else CALLBACK_TIMEOUT_S):
            if not in_thread:
                await asyncio.create_task(greenlet_spawn(callback), name="receiver-handler", context=context)
            elif call.thread.is_busy:
                # The handler has timed out, but still runs in its thread, and uses the same session as the callback. So
                # queue the callback behind it, and do not wait.
                call.thread.add(partial(context.run, callback))
            else:
                # The limit refuses new calls, so only the callbacks of those that were under way can exceed it.
                await call.thread.run(partial(context.run, callback), may_exceed_limit=True)
    except TimeoutError:
        if outcome.committed is not None:
            _log.error("on_commit callback failed", reason=f"it has not ended within {CALLBACK_TIMEOUT_S:.0f} s")


def _call_and_log_errors(callback: Callable[[TransactionOutcome], object], outcome: TransactionOutcome) -> None:
    CURRENT_CALL.set(None)  # a callback is not part of the transaction, and may write through any connection
    try:
        callback(outcome)
    except asyncio.CancelledError:
        raise
    except BaseException as error:  # noqa: BLE001 - the outcome is final, and the callbacks of other events must run
        log_callback_error(error)


def log_callback_error(error: BaseException) -> None:
    """Log the error of a callback that has run after the transaction."""
    _log.error("on_commit callback failed", reason=f"{class_name(error)} at {line_of(error)}", **details(error))
