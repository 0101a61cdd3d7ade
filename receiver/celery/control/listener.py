"""The worker's side of Celery's remote control: poll the table `receiver_control` for commands, and write the replies.

Commands are executed one at a time, in a separate thread.
"""

from __future__ import annotations

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING, Final

from orbit.mysql.errors import DatabaseError
from orbit.mysql.lane import Lane
from orbit.runtime.exceptions import class_name, line_of
from orbit.runtime.logs import get_logger
from orbit.runtime.progress import idle, watched
from receiver.celery.records import control as table
from receiver.core.records.access import retry_transient

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable
    from typing import Never

    from orbit.mysql.pool import LanePool
    from orbit.mysql.statement import Parameter
    from orbit.mysql.transaction import Transaction
    from receiver.celery.control.node import ControlNode, Reply
    from receiver.core.settings import ConsumeSettings

POLL_INTERVAL_S: Final = 0.35
"""This makes fewer than three statements a second, and leaves most of Celery's default timeout of 1 s for the reply."""
UNAVAILABLE_PAUSE_S: Final = 2.0
QUERY_TIMEOUT_S: Final = 5.0

_log: Final = get_logger(__name__)


class Listener:
    """Executes each command at most once, and none that was written before this object was made.

    So neither a restart nor a restored backup repeats a `shutdown`. `stalled` returns why the worker is unhealthy, or
    None. While it returns a reason, no command is answered, not even a ping.
    """

    def __init__(
        self,
        node: ControlNode,
        settings: ConsumeSettings,
        lanes: LanePool,
        *,
        stalled: Callable[[], str | None],
        shut_down: Callable[[], None],
    ) -> None:
        self._node = node
        self._queue_id = settings.credentials.queue_id
        self._allowance = settings.allowance
        self._lanes = lanes
        # The pool's connections can all be busy with result functions, which may even be waiting for our reply.
        self._writer = Lane(settings.dsn, name="receiver-control", hosts=lanes.hosts, allowance=self._allowance)
        self._thread = ThreadPoolExecutor(1, "receiver-control")
        self._stalled = stalled
        self._shut_down = shut_down
        self._started_at = time.monotonic()
        # Rows stay in the table until they expire, so each poll excludes the commands that were read.
        self._seen_at: dict[str, float] = {}
        self._has_warned = False

    @asynccontextmanager
    async def listening(self) -> AsyncIterator[None]:
        """Answer commands within this context. Safe to cancel; a command that has begun runs on in its thread."""
        async with self._writer:
            polling = asyncio.create_task(self._run(), name="receiver-control")
            try:
                # Keep one more idle connection, or each reply would have to log in again.
                with self._allowance.keeping_one_more():
                    yield
            finally:
                polling.cancel()
                self._thread.shutdown(wait=False)
                await asyncio.wait([polling])

    @watched("remote control")
    async def _run(self) -> Never:
        while True:
            try:
                pause_s = POLL_INTERVAL_S if self._stalled() else await self._poll()
            except Exception as error:  # noqa: BLE001 - no task depends on remote control
                if not self._has_warned:
                    _log.warning("remote control does not answer", reason=_describe_error(error))
                self._has_warned = True
                pause_s = UNAVAILABLE_PAUSE_S
            await asyncio.sleep(pause_s)

    async def _poll(self) -> float:
        """Answer the new commands, and return the pause before the next poll."""
        self._forget_expired()
        rows = await self._lanes.read(self._read_new_commands, budget_s=QUERY_TIMEOUT_S)
        for message_id, queue_id, text in rows:
            self._seen_at[message_id] = time.monotonic()
            try:
                if reply := await self._execute(text):
                    await self._send_reply(queue_id, reply)
            finally:
                if self._node.wants_shutdown:  # only now, because the shutdown could cancel the reply
                    self._shut_down()
        return 0 if len(rows) == table.PAGE_SIZE else POLL_INTERVAL_S

    def _forget_expired(self) -> None:
        oldest = time.monotonic() - 2 * table.LIFETIME_S  # twice, because the database's clock may be set back
        self._seen_at = {message_id: seen_at for message_id, seen_at in self._seen_at.items() if seen_at > oldest}

    async def _read_new_commands(self, transaction: Transaction) -> list[tuple[str, ...]]:
        # Skip the commands from before this listener's start. The query gets an age instead of a time, so that this
        # host's clock need not agree with the database's.
        age_s = time.monotonic() - self._started_at
        parameters = table.read_parameters(self._queue_id, self._node.mailbox.exchange.name, self._seen_at, age_s)
        return await transaction.fetch(table.READ, parameters)

    async def _execute(self, text: str) -> Reply | None:
        try:
            with idle():  # the application's own commands have no time limit
                return await asyncio.get_running_loop().run_in_executor(self._thread, self._node.execute, text)
        except Exception as error:  # noqa: BLE001 - a serializer can raise anything
            _log.warning("remote command cannot be read", reason=_describe_error(error))
            return None

    async def _send_reply(self, queue_id: str, reply: Reply) -> None:
        write = partial(_write_row, table.new_row_parameters(queue_id, reply.ticket, reply.text))
        await retry_transient(partial(self._writer.run, write, budget_s=QUERY_TIMEOUT_S), tries=2, pause_s=0)
        # Warn again of the next failure. A successful poll is not enough for that: a read-only server allows polls, so
        # each command would then cause a warning.
        self._has_warned = False


async def _write_row(row: dict[str, Parameter], transaction: Transaction) -> None:
    if expired := await transaction.fetch_one(table.LOCK_EXPIRED):
        (slot,) = expired
        await transaction.execute(table.OVERWRITE, row | {"slot": slot})
    else:
        await transaction.execute(table.ADD, row)


def _describe_error(error: Exception) -> str:
    """Only a DatabaseError's text is safe to log, as others can have a command's arguments."""
    return str(error) if isinstance(error, DatabaseError) else f"{class_name(error)} at {line_of(error)}"
