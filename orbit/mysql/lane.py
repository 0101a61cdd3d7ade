"""A lane is a connection that runs one transaction at a time. It commits each result and each change in Orbit.

`run` returns only after the OK packet of COMMIT was read. Every failure before COMMIT raises NotCommitted, after a
ROLLBACK or after the connection was dropped. After COMMIT was passed to the socket, every other end (an error packet, a
lost connection, a timeout, a cancellation) raises CommitUnconfirmed. Only this stage matters, not the error number. The
connection is then dropped and never used again.

There is no BEGIN, because with autocommit=0 the first statement opens the transaction. Statements that are batched by
`Transaction.together` share one round trip where possible, and COMMIT always takes its own. A lane only pings while it
is unused. It never reconnects in an open transaction, because a new session would answer COMMIT with OK although there
is nothing to commit. For the same reason, COMMIT is only sent if the server's status flag says that a transaction is
open.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from enum import StrEnum
from typing import TYPE_CHECKING, Self, TypeVar

from orbit.mysql.connection.dial import Dialer
from orbit.mysql.connection.driver import Connection, errno_of
from orbit.mysql.connection.hosts import Hosts, PrimaryCheck
from orbit.mysql.connection.keepalive import Keepalive
from orbit.mysql.connection.session import is_oceanbase
from orbit.mysql.errors import (
    BUDGET_SPENT,
    CommitUnconfirmed,
    DatabaseError,
    DuplicateKey,
    Kind,
    NotCommitted,
    Stage,
    StatementFailed,
    classify,
)
from orbit.mysql.sampling.sampler import sampler_for
from orbit.mysql.statement import Source, statement_of
from orbit.mysql.times import DEFAULT_TIMES, LaneTimes, idle_clock
from orbit.mysql.transaction import Transaction, warns_of_left_rows

if TYPE_CHECKING:
    from orbit.mysql.allowance import Allowance
    from orbit.mysql.dsn import DSN

T = TypeVar("T")


class CommitOutcome(StrEnum):
    """The result of a call of `run` in the database."""

    COMMITTED = "committed"
    NOT_COMMITTED = "not_committed"
    UNCONFIRMED = "unconfirmed"


@dataclass(slots=True)
class Tally:
    """The counts of lanes: calls of `run` by outcome, and connections opened and dropped."""

    committed: int = 0
    not_committed: int = 0
    unconfirmed: int = 0
    opened: int = 0
    dropped: int = 0


class Lane:
    """One connection for one call at a time. It connects when needed, also after the connection was dropped.

    Use it with `async with`, or close it. `last_outcome` is the outcome of the last `run`, also if that raised a
    CancelledError. It is None during a `run` and after a `read`. If `run` is cancelled during a COMMIT, the
    cancellation is raised `from` a CommitUnconfirmed; see `errors.unconfirmed_behind`.

    With `only_reads`, the lane has no open transactions. A SELECT then needs no ROLLBACK, which saves one of two round
    trips. Each SELECT sees the data that is committed when it starts, as with other lanes. The server refuses all
    writes, and locks only last for one statement.

    Lanes with the same `hosts` follow the primary of a replicated database together. Those with the same `allowance`
    share a number of connections.
    """

    def __init__(
        self,
        dsn: DSN,
        times: LaneTimes = DEFAULT_TIMES,
        *,
        name: str = "lane",
        tally: Tally | None = None,
        only_reads: bool = False,
        hosts: Hosts | None = None,
        allowance: Allowance | None = None,
    ) -> None:
        self._allowance = allowance
        self._times = times
        self._hosts = Hosts(dsn.hosts) if hosts is None else hosts
        self._dialer = Dialer(dsn, times, self._hosts, name=name, only_reads=only_reads)
        self._keepalive = Keepalive(times, times.wait_timeout_for(only_reads=only_reads))
        self._only_reads = only_reads
        self._dsn = dsn
        self._sampler = sampler_for(self._hosts)
        self._connection: Connection | None = None
        self._admitted = False
        self._generation = 0
        self._checked = PrimaryCheck()
        self._used_at = 0.0
        self._busy = False
        self._closed = False
        self.name = name
        self.tally = Tally() if tally is None else tally
        self.stage = Stage.OPENING
        self.last_outcome: CommitOutcome | None = None

    @property
    def connected(self) -> bool:
        """Whether it has a connection that is not known to be lost."""
        return self._connection is not None and not self._connection.lost

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def run(self, work: Callable[[Transaction], Awaitable[T]], *, budget_s: float) -> T:
        """Run `work` in a transaction at READ COMMITTED, commit it, and return the result of `work`.

        `budget_s` is the time limit for connecting, the work and COMMIT, unless `work` moves `Transaction.limit`.
        Cleaning up can add `times.cleanup_s`. If `work` raises an exception, this rolls back and raises it unchanged,
        also for DuplicateKey.

        Raises NotCommitted and CommitUnconfirmed. Safe to cancel; see `last_outcome`.
        """
        deadline = self._claim(budget_s)
        transaction: Transaction | None = None
        try:
            transaction = await self._begin(deadline, writes=True)
            if self._hosts.guard is not None:
                self._hosts.guard(transaction)
            value = await self._perform(transaction, work, deadline)
            await self._commit(transaction, (transaction.limit and transaction.limit.when()) or deadline)
        except BaseException:
            self._settle_unless_handed_over()
            raise
        finally:
            self._release()
            if transaction is not None:
                transaction.over(self.stage)
        return value

    async def read(self, work: Callable[[Transaction], Awaitable[T]], *, budget_s: float) -> T:
        """Run `work`, and roll back its changes. Each statement sees the data that is committed when it starts.

        Raises NotCommitted and the exceptions of `work`. Safe to cancel.
        """
        deadline = self._claim(budget_s)
        transaction: Transaction | None = None
        try:
            transaction = await self._begin(deadline, writes=False)
            value = await self._perform(transaction, work, deadline)
            if not transaction.rolled_back:
                await self._roll_back(transaction)
        finally:
            self._release()
            if transaction is not None:
                transaction.over(self.stage)
        return value

    async def define(self, statement: Source, *, budget_s: float) -> None:
        """Run one DDL statement. MySQL commits it automatically.

        Raises NotCommitted if the server refused it without any change, for example because of a missing privilege, an
        existing table or a syntax error. Raises CommitUnconfirmed for every other end except an OK packet. Safe to
        cancel, like `run`.
        """
        deadline = self._claim(budget_s)
        try:
            if self._connection is not None and self._connection.as_application:
                await self.hang_up()  # only a transaction sets the session back
            connection = await self._ready(deadline)
            sql = statement_of(statement).sql()
            await self._hand_over(connection, lambda: connection.send(sql), deadline, refusals=_REFUSALS_OF_DDL)
        except BaseException:
            self._settle_unless_handed_over()
            raise
        finally:
            self._release()

    async def open(self) -> None:
        """Connect now, to detect errors at the start of a program. Raises NotCommitted. Safe to cancel."""
        deadline = self._claim(self._dialer.patience_s)
        try:
            await self._ready(deadline)
        finally:
            self._release()

    async def close(self) -> None:
        """Close the connection permanently. Each step takes at most `times.cleanup_s`. Safe to repeat and to cancel."""
        if self._busy:
            raise RuntimeError("the lane is in use")
        self._closed = True
        await self.hang_up()

    def admit_again(self) -> None:
        """Let `Hosts.admit` look at the present connection once more before its next use."""
        self._admitted = False

    def discard(self) -> None:
        """Close the connection permanently and at once, without waiting."""
        self._closed = True
        self._drop()

    def _claim(self, budget_s: float) -> float:
        if self._closed:
            raise RuntimeError("the lane is closed")
        if self._busy:
            raise RuntimeError("a lane only allows one call at a time")
        self._busy = True
        self.last_outcome = None
        self.stage = Stage.OPENING
        return asyncio.get_running_loop().time() + budget_s

    def _release(self) -> None:
        self._busy = False
        self._used_at = idle_clock()
        if self._connection is not None and not self._connection.lost:
            self._keepalive.start(self._connection)
        if self._allowance is not None:
            self._allowance.leave(self)

    async def _ready(self, deadline: float, *, writes: bool = True) -> Connection:
        if (allowance := self._allowance) is not None:
            await allowance.enter(self, deadline)
        await self._keepalive.answered(deadline)
        now = asyncio.get_running_loop().time()
        if now >= deadline:
            raise NotCommitted(None, Kind.RETRY, Stage.OPENING, BUDGET_SPENT)
        if idle_clock() - self._used_at > self._times.idle_s or self._keepalive.overdue:
            await self.hang_up()
        self._stop_keepalive()
        if self._connection is not None and self._connection.lost:
            self._drop()
            self._hosts.lost(self._generation)
        if self._connection is not None and self._hosts.outdated(self._generation, now):
            await self.hang_up()
        if self._connection is not None and self._hosts.needs_check(self._checked, now, writes=writes):
            self._checked = PrimaryCheck(now, self._hosts.primary)
            if not await self._dialer.is_on_primary(self._connection, deadline):
                if self._connection.lost:
                    self._hosts.lost(self._generation)
                await self.hang_up()
        if self._connection is None:
            dial = self._dialer.dial
            self._connection = await (dial(deadline) if allowance is None else allowance.connect(dial, deadline))
            self._generation = self._hosts.generation
            self._admitted = False
            self._checked = PrimaryCheck(now, self._hosts.primary)
            self.tally.opened += 1
        return self._connection

    async def _begin(self, deadline: float, *, writes: bool) -> Transaction:
        connection = await self._ready(deadline, writes=writes)
        self.stage = Stage.WORKING
        transaction = Transaction(connection, self._times, self._dsn, self._sampler, autocommit=self._only_reads)
        if self._admitted or self._hosts.admit is None:
            return transaction
        try:
            await self._perform(transaction, self._hosts.admit, deadline)
        except NotCommitted:
            # The next connection may reach the right server again.
            self._drop()
            raise
        await self._roll_back(transaction)
        self._admitted = True
        self._used_at = idle_clock()  # or the new connection would count as idle, and be replaced
        return await self._begin(deadline, writes=writes)

    async def _perform(
        self, transaction: Transaction, work: Callable[[Transaction], Awaitable[T]], deadline: float
    ) -> T:
        error: BaseException | None = None
        try:
            async with asyncio.timeout_at(deadline) as limit:
                transaction.limit = limit
                value = await work(transaction)
                await transaction.complete()
        except BaseException as caught:  # noqa: BLE001 - raised below, after the rollback
            error = caught
        finally:
            transaction.end()
        if error is None and transaction.failure is None:
            return value
        if transaction.failure is not None and transaction.failure.kind is Kind.RECONNECT and _is_failure(error):
            self._hosts.lost(self._generation)
        if isinstance(error, Exception | asyncio.CancelledError | None):
            await self._roll_back(transaction)
        else:
            # KeyboardInterrupt, SystemExit, GeneratorExit: there is no time for a ROLLBACK.
            self._drop()
        raise _verdict(error, transaction.failure, expired=limit.expired())

    async def _roll_back(self, transaction: Transaction) -> None:
        connection = self._connection
        if connection is None or transaction.statements == 0 or self._only_reads:
            return
        error: BaseException | None = None
        try:
            async with asyncio.timeout(self._times.cleanup_s):
                answer = await connection.send(b"ROLLBACK")
                if transaction.ran_application and answer.warning_count:
                    transaction.has_left_rows = warns_of_left_rows(await connection.send(b"SHOW WARNINGS"))
        except BaseException as caught:  # noqa: BLE001 - raised again below unless it only says that the link is gone
            error = caught
        if error is not None or connection.in_transaction:
            self._drop()
        elif transaction.ran_application or connection.as_application:  # the latter if it could not be set back
            await self.hang_up()
        if error is not None and not isinstance(error, Exception):
            raise error

    async def _commit(self, transaction: Transaction, deadline: float) -> None:
        connection = self._connection
        now = asyncio.get_running_loop().time()
        if connection is None or connection.lost:
            self._drop()
            raise NotCommitted(None, Kind.RECONNECT, Stage.WORKING, "the connection was lost before COMMIT")
        # OceanBase only opens a transaction with the first row that it locks.
        if not connection.in_transaction and (transaction.changed or not is_oceanbase(connection.server_version)):
            self._drop()
            raise NotCommitted(None, Kind.DEFECT, Stage.WORKING, "no transaction was open at COMMIT")
        if now >= deadline:
            await self._roll_back(transaction)
            raise NotCommitted(None, Kind.RETRY, Stage.WORKING, BUDGET_SPENT)
        await self._hand_over(
            connection, connection.commit, min(deadline, now + self._times.commit_s), refusals=frozenset()
        )
        if transaction.changed:
            self._hosts.confirmed(self._generation)

    async def _hand_over(
        self,
        connection: Connection,
        send: Callable[[], Awaitable[object]],
        deadline: float,
        *,
        refusals: frozenset[Kind],
    ) -> None:
        """Send a statement that commits. Return only after its OK. After an error in `refusals`, nothing was done."""
        self.stage = Stage.COMMITTING
        error: BaseException | None = None
        try:
            async with asyncio.timeout_at(deadline):
                await send()
        except BaseException as caught:  # noqa: BLE001 - converted below, and raised again if it is a cancellation
            error = caught
        if error is None:
            self.stage = Stage.COMMITTED
            self._settle(CommitOutcome.COMMITTED)
            return
        self._drop()
        errno = errno_of(error)
        kind = classify(Stage.WORKING, errno, oceanbase=is_oceanbase(connection.server_version))
        if isinstance(error, TimeoutError):
            self._hosts.unanswered(self._generation)
        elif errno is not None and kind is Kind.RECONNECT:
            self._hosts.lost(self._generation)
        if errno is not None and kind in refusals:
            self._settle(CommitOutcome.NOT_COMMITTED)
            raise NotCommitted(errno, kind, Stage.WORKING)
        self._settle(CommitOutcome.UNCONFIRMED)
        unconfirmed = CommitUnconfirmed(errno, connection.connection_id)
        if isinstance(error, Exception):
            raise unconfirmed
        raise error from unconfirmed

    def _settle(self, outcome: CommitOutcome) -> None:
        self.last_outcome = outcome
        match outcome:
            case CommitOutcome.COMMITTED:
                self.tally.committed += 1
            case CommitOutcome.NOT_COMMITTED:
                self.tally.not_committed += 1
            case CommitOutcome.UNCONFIRMED:
                self.tally.unconfirmed += 1

    def _settle_unless_handed_over(self) -> None:
        if self.stage in {Stage.OPENING, Stage.WORKING}:
            self._settle(CommitOutcome.NOT_COMMITTED)

    async def hang_up(self) -> None:
        """Close the connection while no statement is under way. The next call opens another one."""
        self._stop_keepalive()
        connection, self._connection = self._connection, None
        if connection is None:
            return
        if is_oceanbase(connection.server_version) and not connection.lost:
            await _release_locks(connection, self._times.cleanup_s)
        await connection.leave(self._times.cleanup_s)

    def _stop_keepalive(self) -> None:
        if self._connection is not None and self._keepalive.pinging:
            self._connection.drop()
        self._keepalive.stop()

    def _drop(self) -> None:
        self._keepalive.stop()
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.drop()
            self.tally.dropped += 1


async def _release_locks(connection: Connection, limit_s: float) -> None:
    """OceanBase keeps the named locks of an ended session for up to a minute, so the next program would be refused."""
    try:
        async with asyncio.timeout(limit_s):
            await connection.send(b"DO RELEASE_ALL_LOCKS()")
    except BaseException as error:
        connection.drop()
        if not isinstance(error, Exception):
            raise


def _is_failure(error: BaseException | None) -> bool:
    """Whether the database has failed, and not the caller, who may have cancelled."""
    return error is None or isinstance(error, Exception)


_REFUSALS_OF_DDL = frozenset({Kind.DATA, Kind.DEFECT, Kind.CONFIGURATION})


def _verdict(error: BaseException | None, failure: DatabaseError | None, *, expired: bool) -> BaseException:
    """Return the exception for a transaction that is not committed: `error`, unless a statement was the cause."""
    if expired and isinstance(error, TimeoutError):
        kind = Kind.RETRY if failure is None else failure.kind
        return NotCommitted(None, kind, Stage.WORKING, BUDGET_SPENT)
    cause = failure if error is None else error
    if isinstance(cause, StatementFailed) or (error is None and isinstance(cause, DuplicateKey)):
        return NotCommitted(cause.errno, cause.kind, Stage.WORKING, cause.reason)
    assert error is not None
    return error
