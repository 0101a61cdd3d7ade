"""Send the tasks of `joining` that no `commit()` follows, if their transaction holds nothing else.

Such tasks have no rows to wait for. There are two moments for that:

- The session or connection is closed, which would drop them.
- Their block ends, and has committed before it sent them. Without such a commit, the rows that they belong to may still
  follow after the block.

An exception or a `rollback()` before that moment drops them, as it drops any task.

The COMMIT is sent as a statement, past the session. Its own `commit()` would call the application's listeners again,
and expire objects that the application may use after `close()`.
"""

from __future__ import annotations

import asyncio
import sys
from functools import wraps
from typing import TYPE_CHECKING, Any, Final

from sqlalchemy import Connection, event
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import Session, SessionTransactionOrigin
from sqlalchemy.util import greenlet_spawn

from receiver.celery.sending import blocks, deferred, sessions, uncommitted
from receiver.core.orm.binds import declared_binds
from receiver.core.orm.closing import CloseObserver, observe_closing
from receiver.core.orm.watch import FOR_TASK, work_of

if TYPE_CHECKING:
    from collections.abc import Sequence

    from receiver.celery.sending.blocks import BlockExit, SentTask

_FIRST_ERROR_STATUS: Final = 400

_in_background: Final[dict[asyncio.Task[None], Session]] = {}


def follow_commits(joined: object) -> None:
    """Let blocks know when a connection commits. `deferred` does that for all sessions."""
    if isinstance(joined, Connection) and not event.contains(joined, "commit", blocks.note_commit):
        event.listen(joined, "commit", blocks.note_commit)


def send_at_end_of_block(joined: object) -> None:
    """Raises what the session raises. An async session cannot be awaited here, so it gets an asyncio task."""
    if isinstance(joined, AsyncSession):
        _start_in_background(joined.sync_session)
    elif isinstance(joined, Session | Connection):
        tasks = _find_leftovers(joined, is_closing=False)
        if tasks and all(task.follows_commit for task in tasks):
            _commit(joined, deferred.take_waiting(joined) if isinstance(joined, Session) else ())


def follow_flask_request(block_exit: BlockExit) -> None:
    """Note if Flask's request fails after a block. Flask handles the exception before it closes the session."""

    def note(response: Any) -> Any:
        block_exit.is_in_doubt |= response.status_code >= _FIRST_ERROR_STATUS
        return response

    if (flask := sys.modules.get("flask")) is not None and flask.has_request_context():
        flask.after_this_request(note)


def _tasks_of(joined: Session | Connection) -> list[SentTask]:
    if isinstance(joined, Connection):
        return uncommitted.tasks_on(joined) if uncommitted.is_joined_directly(joined) else []
    written = [task for connection in _connections_of(joined) for task in uncommitted.tasks_on(connection)]
    return written + deferred.tasks_of(joined)


def _find_leftovers(joined: Session | Connection, *, is_closing: bool) -> list[SentTask]:
    """Return the tasks of a transaction if they may commit by themselves, and otherwise none. No I/O."""
    tasks = _tasks_of(joined)
    if not tasks or any(task.block_exit.has_raised or task.block_exit.is_in_doubt for task in tasks):
        return []
    if isinstance(joined, Session) and (not _is_idle(joined) or (not is_closing and _has_explicit_begin(joined))):
        return []
    for connection, is_owned in _connections_of(joined).items():
        is_open = connection.in_transaction() and not connection.invalidated
        if not (is_owned and is_open) or connection.in_nested_transaction():
            return []
        work = work_of(connection)
        if work.has_written or (not is_closing and (work.has_locked or work.stream is not None)):
            return []
    return tasks


def _is_idle(session: Session) -> bool:
    """Whether a session has no changes, and a transaction of its own that could commit."""
    if not session.in_transaction() or not session.is_active or session.twophase or session.in_nested_transaction():
        return False
    if any(bind.in_transaction() and bind not in _connections_of(session) for bind in _bound_connections(session)):
        return False
    # `dirty` also has objects that were set to the values they had.
    return not (session.new or session.deleted or any(map(session.is_modified, session.dirty)))


def _has_explicit_begin(session: Session) -> bool:
    transaction = session.get_transaction()
    is_automatic = transaction is None or transaction.origin is SessionTransactionOrigin.AUTOBEGIN
    return not (is_automatic or deferred.has_begun_for_task(session))


def _bound_connections(session: Session) -> list[Connection]:
    return [bind for bind in (session.bind, *declared_binds(session).values()) if isinstance(bind, Connection)]


def _connections_of(joined: Session | Connection) -> dict[Connection, bool]:
    """Return the connections in use, each with whether `joined` would end its transaction, and not an outer owner."""
    if isinstance(joined, Connection):
        return {joined: True}
    if (transaction := joined.get_transaction()) is None:
        return {}
    entries = transaction._connections.values()  # noqa: SLF001 - nothing public says who owns a transaction
    return {connection: ends and ours is connection.get_transaction() for connection, ours, ends, _ in entries}


def _commit(joined: Session | Connection, unwritten: Sequence[SentTask]) -> None:
    for task in unwritten:
        sessions.write(joined, task.row, task.before)
    _end_transactions(joined, "COMMIT")


def _end_transactions(joined: Session | Connection, statement: str) -> None:
    if isinstance(joined, Session):
        deferred.forget(joined)
    for connection, is_owned in _connections_of(joined).items():
        if is_owned:
            uncommitted.forget(connection)
            connection.exec_driver_sql(statement, execution_options={FOR_TASK: True})


def _start_in_background(session: Session) -> None:
    try:
        loop = asyncio.get_running_loop()
    except RuntimeError:  # the block was in a thread, so the tasks wait for `close()`
        return
    if deferred.tasks_of(session):
        task = loop.create_task(greenlet_spawn(_send_beside, session), name="receiver-joining")
        _in_background[task] = session
        task.add_done_callback(_in_background.pop)


def _send_beside(session: Session) -> None:
    """Commit the tasks of an async session that was not closed right after its block, and perhaps never is.

    This takes another connection, because the application may be using the session. Nobody could catch an error.
    """
    if deferred.is_closing(session) or _bound_connections(session):
        return
    tasks = _find_leftovers(session, is_closing=False)
    if not tasks or not all(task.follows_commit for task in tasks):
        return
    waiting = deferred.take_waiting(session)
    try:
        sessions.commit_after_transaction(session, {}, [(task.row, task.before) for task in waiting])
    except BaseException as error:
        deferred.keep_unconfirmed(session, waiting, error)
        if not isinstance(error, Exception):
            raise


def _note_exception(joined: Session | Connection, error: BaseException | None) -> None:
    """Note the exception that closes a session. One that was already being handled when a task was sent is not why."""
    if error is not None:
        for task in _tasks_of(joined):
            if task.handled_error_id != id(error):
                task.block_exit = blocks.BlockExit(has_raised=True)


def _send_before_close(joined: Session | Connection, error: BaseException | None) -> None:
    _note_exception(joined, error)
    if tasks := _find_leftovers(joined, is_closing=True):
        _end_transactions(joined, "ROLLBACK")  # so that a write which we could not see is not committed
        _commit(joined, tasks)


class _Closing(CloseObserver):
    def before_close(self, session: Session, error: BaseException | None) -> None:
        _send_before_close(session, error)

    def after_close(self, session: Session) -> None:
        deferred.commit_unconfirmed(session)

    def before_async_close(self, session: Session, error: BaseException | None) -> None:
        _note_exception(session, error)
        deferred.note_closing(session)

    async def after_async_close(self, session: Session) -> None:
        """Safe to cancel."""
        if pending := [task for task, owner in _in_background.copy().items() if owner is session]:
            await asyncio.wait(pending)
        if deferred.has_unconfirmed(session):
            await greenlet_spawn(deferred.commit_unconfirmed, session)


def install() -> None:
    """Hook into all sessions and connections. SQLAlchemy has no event before `close` forgets what they hold."""
    observe_closing(_Closing())
    original = Connection.close

    @wraps(original)
    def close(self: Connection) -> None:
        try:
            _send_before_close(self, sys.exception())
        finally:
            original(self)

    Connection.close = close  # type: ignore[method-assign]
