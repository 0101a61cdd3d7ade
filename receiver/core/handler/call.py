"""Loads and calls the user's handler, which writes the user's own rows in the transaction that stores a result event.

The user names it with `RECEIVER_HANDLER=package.module:function`.

    async def on_result(transaction: Transaction, event: Event) -> None:
        found = await transaction.execute(
            "UPDATE orders SET state = :state WHERE order_key = :key",
            {"key": event.key, "state": event.state},
        )
        if not found:  # as after a restore; the result would otherwise count as applied
            raise LookupError("no such order")

The function is called when the event is newer than its task's view, unless that view had a success. It runs after the
inbox and the view were written, and before COMMIT. So your rows are committed together with the event, once, or not at
all. If the function raises an exception, everything is rolled back, and the event is delivered again later.

The function may run several times before one of its transactions is committed. So it must not do anything outside of
the database, such as sending an e-mail. Make that a task, with `receiver.outbox`.
"""

from __future__ import annotations

import asyncio
from contextlib import contextmanager, suppress
from functools import partial
from itertools import groupby
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final, cast

from sqlalchemy.exc import StatementError
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import Session

from orbit import tracing
from orbit.error_numbers import LOCK_NOWAIT, NO_ROLLBACK_TABLE
from orbit.mysql.connection.driver import errno_of
from orbit.mysql.errors import DENIED, Kind, StatementFailed
from orbit.mysql.explanations import meaning
from orbit.mysql.transaction import CANCELLED
from orbit.protocol.receipts import RERUN_LABEL
from orbit.runtime.exceptions import module_of, notes_of
from orbit.runtime.garbage import CollectionBySize
from orbit.runtime.logs import get_logger
from orbit.runtime.settings import SettingsError
from orbit.sdk.usercode.exceptions import class_name, is_a, line_of, members
from orbit.sdk.usercode.named import NotFound, load_named
from receiver.core.context.encryption_scope import ENCRYPTION_SCOPE, EncryptionScope, use_encryption_scope
from receiver.core.context.origin import ORIGIN, REPLAYED_TASK, NotDerivable, Origin
from receiver.core.handler.batching import CallRecorder
from receiver.core.handler.checks.awaits import collect_unawaited_coroutines
from receiver.core.handler.checks.left_tasks import refuse_left_tasks
from receiver.core.handler.checks.own_sessions import install_session_hooks
from receiver.core.handler.checks.unwritten import HandlerSessions
from receiver.core.handler.checks.watch import install_hooks, report_late_write
from receiver.core.handler.current import AFTER_CALL_HOOKS, BEFORE_CALL_HOOKS, CURRENT_CALL
from receiver.core.handler.function import UserFunction, why_not_a_handler
from receiver.core.handler.mistakes import Mistakes
from receiver.core.handler.profiles import Profiles
from receiver.core.handler.router import NoRoute, Router, follow_up_writer_of, line_of_router, prepare_events, route
from receiver.core.handler.running import invoke
from receiver.core.handler.running.ending import run_outcome_callbacks
from receiver.core.handler.scope import begin_call
from receiver.core.handler.sql.guard import Advice, NotAllowed
from receiver.core.handler.sql.pipeline import Pipeline, pipeline_of
from receiver.core.handler.sql.queued import Owner
from receiver.core.handler.transaction import OnResult, Transaction
from receiver.core.inbox.calls.left_rows import NO_ROLLBACK_ADVICE
from receiver.core.inbox.outcome import HandlerFailed
from receiver.core.records.outbox.advice import outbox_advice
from receiver.features import as_handler

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator, Sequence

    from orbit.mysql import transaction as mysql
    from orbit.protocol.events.event import Event
    from receiver.core.handler.scope import CallScope
    from receiver.core.inbox.calls.profile import CallProfile
    from receiver.core.inbox.calls.run import TransactionOutcome

__all__ = ["HANDLER_VARIABLE", "Handler", "OnResult", "Transaction", "load_handler", "why_not_a_handler"]

HANDLER_VARIABLE: Final = "RECEIVER_HANDLER"

_AFTER_DUE_TIMERS_S: Final = 0.001
"""Any sleep but that of 0 s is a timer, and so ends after those that are already due."""

_LIBRARY_MODULES: Final = ("sqlalchemy.", "pymysql.", "aiomysql.", "django.db.", "receiver.core.")
"""An error that was raised in one of these is reported at the definition of the user's function instead."""
_NEEDS_SETUP: Final = (
    'uses the models of Django, so call django.setup() before it imports them. Or add "receiver.django" to'
    " INSTALLED_APPS, and set DJANGO_SETTINGS_MODULE"
)
_NO_EXEC: Final = (
    "this session is SQLAlchemy's, not SQLModel's: write session.scalars(select(...)) instead of exec, or get your own"
    " session from `with transaction.join(lambda: Session(engine))`"
)

_log: Final = get_logger("receiver.handler.call")  # users' filters know this name


def load_handler(name: str) -> OnResult:
    """Import the function `package.module:function`, also from the current folder. Raises SettingsError."""
    try:
        handler = as_handler(load_named(name))
    except NotFound as error:
        needs_setup = type(error.error).__name__ == "AppRegistryNotReady"
        raise SettingsError(HANDLER_VARIABLE, f"{_NEEDS_SETUP}. It {error}" if needs_setup else str(error)) from None
    if problem := why_not_a_handler(handler):
        raise SettingsError(HANDLER_VARIABLE, problem)
    if isinstance(handler, Router):
        handler.discover()
    return cast("OnResult", handler)


class Handler:
    """A user's function or Router, in the form that the inbox calls. See `receiver.core.inbox.calls.run.Dispatcher`."""

    def __init__(
        self,
        handler: OnResult,
        mistakes: Mistakes | None = None,
        reader: str | None = "",
        *,
        restrict: Callable[[str], None] | None = None,
    ) -> None:
        """`reader` becomes `Origin.reader`, and is usually the id of the subscription.

        For `restrict`, see `GuardedConnection`.
        """
        self._restrict = restrict
        self._replayed: list[Collection[str]] = []
        self._reader = reader
        self._target = handler if isinstance(handler, Router) else UserFunction(handler)
        self._mistakes = mistakes or Mistakes()
        self._profiles = Profiles()
        self._garbage = CollectionBySize()
        self._write_follow_ups = follow_up_writer_of(handler) if isinstance(handler, Router) else None

    @contextmanager
    def replaying(self, event_ids: Collection[str]) -> Iterator[None]:
        """In this block, treat these events as ones that the function has had before a restore.

        The tasks that it then submits are held back, because Orbit may have run the same work already.
        """
        self._replayed.append(event_ids)
        try:
            yield
        finally:
            self._replayed.remove(event_ids)

    def _is_replayed(self, event: Event) -> bool:
        return any(event.event_id in event_ids for event_ids in self._replayed)

    @property
    def has_follow_ups(self) -> bool:
        return self._write_follow_ups is not None

    def split(self, events: Sequence[Event]) -> list[list[Event]]:
        """Group the events into calls, in their order: one for each event, and one for a run of a batch function's."""
        needing_call = []
        for event in events:
            try:
                function = self.function_for(event)
            except HandlerFailed:
                return [[event]]  # it fails the transaction, so no other call is worth making
            if function is not None:
                needing_call.append(((function, self._is_replayed(event)) if function.batch else event.event_id, event))
        return [[event for _, event in run] for _, run in groupby(needing_call, itemgetter(0))]

    def profile_of(self, event: Event) -> CallProfile:
        return self._profiles.of(event)

    async def statements_of(self, transaction: mysql.Transaction) -> Pipeline:
        pipeline = await pipeline_of(transaction)
        pipeline.must_be_undoable = not (self._mistakes.accept_outside_writes or transaction.is_oceanbase)
        return pipeline

    async def invoke(self, transaction: mysql.Transaction, events: Sequence[Event], waiting: list[CallScope]) -> None:
        """Call the user's function for the events. After any exception, the caller must roll the transaction back.

        Raises StatementFailed after an outage or a conflict with another transaction, even if the function has caught
        that error. Raises HandlerFailed for everything else, which names an earlier call's event if that has queued the
        failed statement. Safe to cancel.

        A call that has callbacks for the transaction's outcome is appended to `waiting`, also after an exception.
        """
        function = self.function_for(events[0])
        assert function is not None
        encryption = EncryptionScope()
        if isinstance(self._target, Router):
            try:
                with use_encryption_scope(encryption):
                    events = prepare_events(self._target, events)  # an App unwraps and decrypts the results
            except ValueError as error:  # the result is encrypted, and waits for a process that has its key
                raise _to_handler_failed(function, events[0], error) from None
        self._garbage.add(sum(len(event.text) for event in events))
        install_hooks()
        install_session_hooks()
        to_failure = partial(_failure_of_call, function, events[0], encryption)
        pipeline, owner = await pipeline_of(transaction), Owner(events, to_failure)
        profiles = [self._profiles.of(event) for event in events]
        recorder = CallRecorder(transaction, pipeline.turn, profiles, is_batch_function=function.batch)
        if recorder.begin():
            await pipeline.flush()
        call = await begin_call(pipeline, recorder, owner, self._mistakes)
        call.origin = Origin(self._reader, None if function.batch else events[0].event_id)
        call.context.run(ENCRYPTION_SCOPE.set, encryption)
        if self._is_replayed(events[0]):
            call.context.run(REPLAYED_TASK.set, events[0].task_id)
        call.dbapi.on_late = partial(report_late_write, call, function)
        call.dbapi.restrict = self._restrict
        raised, recorded_failure = await _run_in_own_task(call, function, events, waiting)
        _raise_if_failed(pipeline, owner, raised, recorded_failure)
        if call.outcome_callbacks:
            recorder.leave_batch()
        if recorder.needs_probe and not pipeline.must_be_undoable:
            recorder.note_probe(is_transactional=await pipeline.is_transactional())
        recorder.note_success()
        await call.dbapi.clean_up()
        if pipeline.is_full:
            await pipeline.flush()

    async def conclude(self, transaction: mysql.Transaction, events: Sequence[Event]) -> None:
        """Let an App write the rows that follow from these results, such as the next steps of a chain.

        Raises StatementFailed. Safe to cancel.
        """
        if self._write_follow_ups is not None:
            await self._write_follow_ups(transaction, events, replayed=any(map(self._is_replayed, events)))

    async def finish(self, waiting: Sequence[CallScope], ending: TransactionOutcome | None) -> None:
        """Tell the calls of a transaction how it has ended, and let their threads end. Safe to cancel."""
        try:
            if ending is not None:
                for call in waiting:
                    # After a rollback, the event is handled again, and that call derives the same idempotency keys for
                    # its tasks. A task that a callback submits now must not use one of them, so `has_ended` makes
                    # its key random instead of derived.
                    call.origin.has_ended = ending.committed is False
                await run_outcome_callbacks(waiting, ending)
        finally:
            for call in waiting:
                call.close()

    def function_for(self, event: Event) -> UserFunction | None:
        """Return the function for an event, or None if it needs none. Raises HandlerFailed for an unknown type."""
        if RERUN_LABEL in event.labels:  # it only writes lost rows, and the function has had its first task's result
            return None
        if isinstance(self._target, UserFunction):
            return self._target
        try:
            return route(self._target, event)
        except NoRoute as error:
            line = line_of_router(self._target)
            name = f"{class_name(error)}({event.handler or ''})"  # so that failures are grouped by type of task
            raise HandlerFailed(event.event_id, name, line, None, str(error), error) from None


def _raise_if_failed(pipeline: Pipeline, owner: Owner, *errors_of_call: BaseException | None) -> None:
    pipeline.raise_failure()  # first, because the call's own errors may only follow from it
    database_failure = pipeline.transaction.failure
    if database_failure is not None and database_failure.kind.is_transient:
        # A temporary failure of the database is not the function's fault. CANCELLED is marked as temporary too, but it
        # means that the function has interrupted a statement, as with `asyncio.wait_for`. If that statement was its
        # own, the event fails.
        is_own_statement = not pipeline.suspects or pipeline.suspects is owner.events
        if database_failure.reason != CANCELLED or not is_own_statement:
            raise database_failure
    for error in (*errors_of_call, database_failure):
        if error is not None and pipeline.has_met_locked_row:  # the call had no fallback for its NOWAIT
            raise pipeline.transaction.doom(StatementFailed(LOCK_NOWAIT, Kind.RETRY))
        if error is not None:
            raise owner.to_failure(error)


async def _run_in_own_task(
    call: CallScope, function: UserFunction, events: Sequence[Event], waiting: list[CallScope]
) -> tuple[BaseException | None, Exception | None]:
    """Run the function in a new asyncio task. Return its exception and any failure that was recorded meanwhile.

    A separate task isolates context variables and scoped sessions, whose key is the task. It also lets tasks that the
    function has created but not awaited start before `end` runs, so that `end` notices their statements.
    """

    async def run() -> BaseException | None:
        CURRENT_CALL.set(call)
        ORIGIN.set(call.origin)
        try:
            for prepare in BEFORE_CALL_HOOKS:
                await prepare(call, waiting)
            with tracing.within_storage(events[0]), HandlerSessions(call) as own_sessions:
                await invoke.run(function, call, list(events))
                await call.prepare()
                await own_sessions.check(function)
            for finish in AFTER_CALL_HOOKS:
                await finish(call)
        except (KeyboardInterrupt, GeneratorExit):
            raise
        except BaseException as error:  # noqa: BLE001 - SystemExit would end the event loop
            if call.dbapi.was_overdue:
                # The caller's timer is due, so it cancels this sleep. Only then does the caller see a timeout.
                with suppress(asyncio.CancelledError):
                    await asyncio.sleep(_AFTER_DUE_TIMERS_S)
            return error
        return None

    caller = asyncio.current_task()
    assert caller is not None
    cancellations_before, returned = caller.cancelling(), False
    call.task = asyncio.create_task(run(), name="receiver-handler", context=call.context)
    try:
        raised = await call.task
        returned = raised is None
        if returned:
            collect_unawaited_coroutines(call)
            refuse_left_tasks(call)
    except asyncio.CancelledError as cancelled:
        raised = cancelled
    finally:
        call.task = None
        try:
            recorded_failure = await call.end(returned=returned)
        finally:
            if call.outcome_callbacks:
                waiting.append(call)
            else:
                call.close()
    # Only pass on a cancellation of the caller. Any other CancelledError is a failure of the function.
    if raised is not None and is_a(raised, asyncio.CancelledError) and caller.cancelling() > cancellations_before:
        raise raised
    return raised, recorded_failure


def _failure_of_call(
    function: UserFunction, event: Event, encryption: EncryptionScope, error: BaseException
) -> HandlerFailed:
    failed = _to_handler_failed(function, event, error)
    failed.has_decrypted = encryption.is_encrypted
    return failed


def _to_handler_failed(function: UserFunction, event: Event, failure: BaseException) -> HandlerFailed:
    """Describe a failure without any user data: by its class, its line, MySQL's error number and a fixed reason."""
    cause: Any = members(failure)[0]  # for an exception group, its first exception
    if is_a(cause, StatementError):
        cause = cause.orig
    errno = None
    # Only texts of our own may become the reason: a hint that we have attached as a note, or one of our messages.
    reason = next((str(note) for note in notes_of(cause) if type(note) is Advice), "")
    if type(cause) in {NotAllowed, NoRoute, NotDerivable}:
        reason = str(cause)
    elif type(cause) is AttributeError and cause.name == "exec" and issubclass(type(cause.obj), Session | AsyncSession):
        reason = _NO_EXEC
    elif type(cause) is StatementFailed:
        errno, reason = cause.errno, cause.reason
    elif type(cause).__module__ == "pymysql.err":
        errno = errno_of(cause)
    elif type(cause).__module__ == "django.db.utils":
        errno = next((number for number in cause.args[:1] if type(number) is int), None)
    if errno == NO_ROLLBACK_TABLE:
        reason = NO_ROLLBACK_ADVICE
    if errno in DENIED:
        reason = reason or "the account lacks a privilege: GRANT it"
    if errno is not None:
        reason = reason or outbox_advice(cause) or meaning(errno)
    line, module = line_of(failure), module_of(failure)
    if module is None or f"{module}.".startswith(_LIBRARY_MODULES):
        line = function.line or line  # the function had already returned, as at the flush, or has caught the error
    return HandlerFailed(event.event_id, class_name(failure), line, errno, reason, failure)
