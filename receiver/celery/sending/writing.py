"""Write a Celery task into the outbox table, in the transaction that its sender has open, or else commit it at once.

With our result backend, a message that follows from the running task, such as the next step of its chain, commits later
with the task's result; see `collecting`. For all others, `write_row` takes the first of these that the caller has:

1. the SQLAlchemy session of a `with joining(session):` block;
2. the transaction of a function with `@once(session=...)`;
3. Django's connection;
4. the transaction of a result function;
5. a separate connection of our own, which commits at once.

A task with the option `transactional=False` goes straight to the last of these.

The modules that write are imported late: a sender with Django loads no SQLAlchemy, and one without it has no Django.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final

from kombu.exceptions import OperationalError

from receiver.celery.messages import concurrency, encrypted, large
from receiver.celery.messages.conversion import build_submission
from receiver.celery.messages.steps import is_successor
from receiver.celery.sending import blocks, collecting, late_retries, misspelt, outages, own_connection, unsupported
from receiver.celery.sending.transactional import is_transactional
from receiver.core.context.origin import ORIGIN
from receiver.core.handler.current import CURRENT_CALL
from receiver.django.installed import django_settings, is_django_app_configured
from receiver.outbox.records.inserts import CompanionWrite
from receiver.outbox.request import QUEUE_VARIABLE, build_row, resolve_queue_id, with_payload_comparison
from receiver.receipts.call import CURRENT_TRANSACTION
from receiver.receipts.deferred_tasks import defer_task, is_deferring_tasks

if TYPE_CHECKING:
    from sqlalchemy import Executable

    from receiver.celery.messages.conversion import Message, Submission
    from receiver.celery.sending.collecting import OutboxRows, OutcomeCollector

_DEFERRED_SUCCESSORS: Final[ContextVar[tuple[Mapping[str, Any], list[Any]] | None]] = ContextVar(
    "receiver_celery_run", default=None
)
"""Inside `defer_successors`: the headers of the running task, and the tasks that are kept back."""
_CAPTURED_WRITES: Final[ContextVar[list[tuple[dict[str, Any] | None, Sequence[CompanionWrite]]] | None]] = ContextVar(
    "receiver_celery_kept", default=None
)
_BLOCKS_LOOP_MESSAGE: Final = (
    "in an async result function, send a task with `await asyncio.to_thread(task.delay, ...)`, or use a plain def"
)


@contextmanager
def defer_successors(headers: Mapping[str, Any]) -> Iterator[Sequence[Submission]]:
    """Keep back the successors of a running task, and write them after the block.

    `self.retry()` and `self.replace()` send a message, and then raise an exception. If the task calls them inside its
    own transaction, that exception would roll the message back. If an exception leaves this block itself, the
    successors are dropped. With our result backend, they go to the task's collector instead.
    """
    successors: list[Submission] = []
    token = _DEFERRED_SUCCESSORS.set((headers, successors))
    try:
        yield successors
    finally:
        _DEFERRED_SUCCESSORS.reset(token)
    for task in successors:
        write(task)


@contextmanager
def capture_writes() -> Iterator[Sequence[tuple[dict[str, Any] | None, Sequence[CompanionWrite]]]]:
    """Write no task in this block, whatever its option `transactional` says. Yield the arguments for `write_row`."""
    captured: list[tuple[dict[str, Any] | None, Sequence[CompanionWrite]]] = []
    token = _CAPTURED_WRITES.set(captured)
    try:
        yield captured
    finally:
        _CAPTURED_WRITES.reset(token)


def publish(celery: Any, message: Message) -> None:
    """Write the task of a message as its option `transactional` says. Raises as `write` does."""
    message = concurrency.with_inherited_option(celery, encrypted.mark_if_entry_is_encrypted(celery, message))
    headers = message["headers"]
    if late_retries.is_late(headers):
        late_retries.log_dropped()
        return
    misspelt.check_call_options(headers["task"], message["properties"])
    transactional = is_transactional(celery, headers["task"], message["properties"].get("transactional"))
    with unsupported.add_test_advice_to_errors(celery):
        if (collector := collector_for(headers, transactional=transactional)) is not None:
            task = build_submission(celery, message)
            collector.add(task, build_rows(task), headers)
        elif transactional or _successor_list_for(headers) is not None or _CAPTURED_WRITES.get() is not None:
            send(headers, build_submission(celery, message))
        else:
            _commit_at_once(celery, message)


def collector_for(headers: Mapping[str, Any], *, transactional: bool) -> OutcomeCollector | None:
    if (collector := collecting.current_collector()) is None:
        return None
    is_from_hook = collector.has_ended and transactional and not _has_transaction()
    return collector if is_from_hook or collecting.is_continuation(headers) else None


def _has_transaction() -> bool:
    if blocks.current_block() is not None or is_deferring_tasks() or CURRENT_CALL.get() is not None:
        return True
    if not is_django_app_configured():
        return False
    from receiver.django.outbox import in_transaction

    return in_transaction()


def send(headers: Mapping[str, Any], task: Submission) -> None:
    if (successors := _successor_list_for(headers)) is not None:
        successors.append(task)
    else:
        write(task)


def _successor_list_for(headers: Mapping[str, Any]) -> list[Submission] | None:
    running_headers, successors = _DEFERRED_SUCCESSORS.get() or (None, [])
    return successors if running_headers and is_successor(headers, running_headers) else None


def _commit_at_once(celery: Any, message: Message) -> None:
    call = CURRENT_CALL.get()
    if call is not None and call.dbapi.on_loop:
        raise TypeError(_BLOCKS_LOOP_MESSAGE)  # all other results and leases would wait for the statement
    # Inside a result function (`call`), a task's idempotency key is normally derived from the event in `ORIGIN`, so a
    # repeated call sends nothing new. But this task survives if the function is rolled back and called again. A plugin
    # such as celery-singleton then takes its lock a second time, and no task would run to release it. So `ORIGIN` is
    # hidden here, and the task gets a new key each time. The same goes for the function of an `exactly_once` task.
    token = ORIGIN.set(ORIGIN.get() if call is None and CURRENT_TRANSACTION.get() is None else None)
    try:
        task = build_submission(celery, message)
    finally:
        ORIGIN.reset(token)
    own_connection.commit(*build_rows(task))


def configured_queue() -> str:
    return resolve_queue_id(
        None, getattr(django_settings(), QUEUE_VARIABLE, None) if is_django_app_configured() else None
    )


def build_rows(task: Submission, *, by_reference: bool = False) -> OutboxRows:
    """Return the task's row for the outbox, and the statements that store its message if that is large.

    `by_reference` also stores a message of any size, for rows that must fit into the limited size of a task's result.
    """
    make_row: Callable[..., dict[str, Any]] = build_row
    if blocks.current_block() is None and is_django_app_configured():
        from receiver.django.outbox import build_project_row as make_row
    if not (by_reference or large.is_large(task)):
        return with_payload_comparison(make_row(*task), task.key), []
    row = with_payload_comparison(make_row(*large.to_reference(task)), task.key)
    return row, large.insert_statements(task, row["queue_id"])


def write(task: Submission, *, before: Sequence[CompanionWrite] = ()) -> None:
    """Execute the statements in `before`, and then the task's INSERT.

    Raises InvalidRequest, the database's error inside a transaction, and kombu's OperationalError outside of one.
    """
    row, parts = build_rows(task)
    labels = task.options.get("labels") or {}
    write_row(row, [*before, *parts], name=labels.get("task", task.handler))


def write_row(
    row: dict[str, Any] | None, before: Sequence[CompanionWrite], *, transactional: bool = True, name: str | None = None
) -> None:
    """Like `write`, for a row of `build_rows`, or with `row=None` for the statements in `before` alone."""
    if (captured := _CAPTURED_WRITES.get()) is not None:
        captured.append((row, before))
        return
    if transactional and (block := blocks.current_block()) and (find_session := block.find_session):
        from receiver.celery.sending import deferred

        block.has_sent = True
        session = find_session()
        deferred.send(session, blocks.SentTask(name, row, before, block, session))
        return
    if transactional and is_deferring_tasks():
        from receiver.celery.sending import sessions

        if defer_task(lambda connection: sessions.write(connection, row, before)):
            return
    call = CURRENT_CALL.get()
    if call is not None and call.dbapi.on_loop:
        raise TypeError(_BLOCKS_LOOP_MESSAGE)  # the statement would wait for the loop that it blocks
    if transactional and is_django_app_configured():
        from receiver.django import sending

        outages.call_with_retries(sending.send, row, OperationalError, before)
    elif transactional and call is not None:
        for statement in _to_statements(row, before):
            call.sync_transaction.execute(statement)
    else:
        own_connection.commit(row, before)


def build_statements(task: Submission) -> Iterator[Executable]:
    """Yield the statements of SQLAlchemy that write a task. Execute each before taking the next."""
    return _to_statements(*build_rows(task))


def _to_statements(row: dict[str, Any] | None, before: Sequence[CompanionWrite]) -> Iterator[Executable]:
    from receiver.outbox.statement import build_companion_statement, build_insert

    yield from map(build_companion_statement, before)
    if row is not None:
        yield build_insert(row)
