"""Run the statements of one transaction, each with the session settings that it needs."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias

from orbit.error_numbers import NO_SUCH_TABLE, NOT_ROLLED_BACK
from orbit.mysql.connection.application import READ_SERVER, Application, Server, choose_session
from orbit.mysql.connection.driver import Connection, Result
from orbit.mysql.connection.session import row_lock_timeout
from orbit.mysql.errors import DatabaseError, Kind, Stage, StatementFailed
from orbit.mysql.exchange import JOINED_BYTES, Exchange
from orbit.mysql.literals import Unsendable
from orbit.mysql.statement import Parameter, Source, Statement, statement_of
from orbit.mysql.user_statements import CANCELLED, SEPARATOR, send_user_statements

if TYPE_CHECKING:
    import asyncio

    from orbit.mysql.dsn import DSN
    from orbit.mysql.sampling.sampler import Sampler
    from orbit.mysql.times import LaneTimes

__all__ = [
    "CANCELLED",
    "EMPTY_ROLLBACK",
    "JOINED_BYTES",
    "SEPARATOR",
    "Answer",
    "BoundStatement",
    "Done",
    "Precondition",
    "Transaction",
    "warns_of_left_rows",
]

EMPTY_ROLLBACK: Final = ("SAVEPOINT `is all undone`", "ROLLBACK TO `is all undone`")
"""The second one gives a warning if the transaction has written a table without rollback, also through a trigger."""

_IDENTITY: Final = Statement("SELECT CONNECTION_ID(), @@server_uuid")
_NO_PARAMETERS: Final[Mapping[str, Parameter]] = MappingProxyType({})


def warns_of_left_rows(warnings: Result) -> bool:
    """Take the answer to SHOW WARNINGS after a rollback. A stored function's temporary table gives another warning."""
    return any(code == NOT_ROLLED_BACK for _level, code, _message in warnings.rows or ())


class Done(NamedTuple):
    """The result of an INSERT, UPDATE or DELETE.

    `rowcount` is the number of rows that were inserted, or that matched the WHERE (CLIENT.FOUND_ROWS), even if they did
    not change. Triggers cannot influence it. Do not use it for an upsert. LAST_INSERT_ID is not available, because
    triggers can change it.
    """

    rowcount: int


class Answer(NamedTuple):
    """The answer to one of several statements: its rows, or the row count as in `Done`."""

    rows: list[tuple[Any, ...]]
    rowcount: int


BoundStatement: TypeAlias = tuple[Source, Mapping[str, Parameter]]
"""A statement and its parameters."""


class Precondition(NamedTuple):
    """A query that decides whether a transaction may commit.

    `objection` gets its rows, or None if one of its tables is missing. It returns why the transaction may not, or None.
    If the query fails, `on_error` is called first. Either may raise an exception of its own.
    """

    query: BoundStatement
    objection: Callable[[list[tuple[Any, ...]] | None], str | None]
    on_error: Callable[[DatabaseError], None] | None = None


class _EarlyAnswer(NamedTuple):
    """How the query of `require_last` has ended, if it went with a user's statements."""

    precondition: Precondition
    results: list[Result]
    failure: Exception | None


class Transaction:
    """The transaction that `Lane.run` and `Lane.read` pass to `work`. It cannot be used after `work` has ended.

    It runs one statement at a time, and none after one has failed. `Exchange` says why.
    """

    def __init__(
        self, connection: Connection, times: LaneTimes, dsn: DSN, sampler: Sampler, *, autocommit: bool = False
    ) -> None:
        self._connection = connection
        self._exchange = Exchange(connection, times.statement_s)
        self._times = times
        self._autocommit = autocommit
        self.dsn = dsn
        self._sampler = sampler
        self.ran_application = False
        """Whether it had the application's settings. No ROLLBACK removes these, nor a user's named lock."""
        self._precondition: Precondition | None = None
        self._before_commit: list[Callable[[], Awaitable[None]]] = []
        self._last_checks: list[Callable[[], Awaitable[None]]] = []
        self._last_requirements: list[Callable[[], None]] = []
        self._early_answer: _EarlyAnswer | None = None
        self._when_over: list[Callable[[Stage], None]] = []
        self.limit: asyncio.Timeout | None = None
        """The time limit of the work and the COMMIT, which the lane sets."""
        self.rolled_back = False
        """Whether `fetch_last` has already rolled back."""
        self.has_left_rows = False
        """Whether MySQL has warned that its ROLLBACK could not undo all that a user's statements have written."""

    @property
    def connection_id(self) -> int:
        """Return the server's thread id of this connection."""
        return self._connection.connection_id

    @property
    def is_oceanbase(self) -> bool:
        """Whether the server is OceanBase."""
        return self._exchange.is_oceanbase

    @property
    def failure(self) -> DatabaseError | None:
        """Why the transaction cannot commit, if it has failed."""
        return self._exchange.failure

    @property
    def statements(self) -> int:
        """How many statements of ours were sent."""
        return self._exchange.statements

    @property
    def changed(self) -> bool:
        """Whether a statement has changed rows. Without changes, COMMIT has nothing to wait for."""
        return self._exchange.changed

    def refuse_if_over(self) -> None:
        """Raise unless the transaction can take another statement now."""
        self._exchange.refuse_if_over()

    def doom(self, failure: DatabaseError) -> DatabaseError:
        """Keep the transaction from going on and from committing. Return `failure`, for the caller to raise."""
        return self._exchange.doom(failure)

    async def execute(
        self,
        statement: Source,
        parameters: Mapping[str, Parameter] = _NO_PARAMETERS,
        *,
        report_duplicate: bool = False,
    ) -> Done:
        """Run a statement that changes data.

        Raises DuplicateKey (only with report_duplicate), StatementFailed, and TypeError for wrong parameters. A
        cancellation closes the connection, and the server rolls back.
        """
        (result,) = await self._run([(statement, parameters)], report_duplicate=report_duplicate)
        return Done(result.affected_rows)

    async def fetch(
        self, statement: Source, parameters: Mapping[str, Parameter] = _NO_PARAMETERS
    ) -> list[tuple[Any, ...]]:
        """Run a query and return all its rows. Raises the same exceptions as `execute`."""
        (result,) = await self._run([(statement, parameters)])
        return list(result.rows or ())

    async def fetch_whole(
        self, statement: Source, parameters: Mapping[str, Parameter] = _NO_PARAMETERS
    ) -> list[tuple[Any, ...]]:
        """Run a query from `compile_whole`, and check that no rows are missing. Raises the same exceptions as
        `execute`.

        Use this if missing rows would not be noticed. Some session settings can silently limit the rows of a result.
        """
        return self.whole(await self.fetch(statement, parameters))

    def whole(self, rows: list[tuple[Any, ...]]) -> list[tuple[Any, ...]]:
        """Check that no rows of a query from `compile_whole` are missing, and return them. Raises StatementFailed."""
        counts = [row[-1] for row in rows if row[-1] is not None]
        if counts != [len(rows) - 1]:
            raise self.doom(StatementFailed(None, Kind.CONFIGURATION, "the server did not return all rows"))
        return [row[:-1] for row in rows if row[-1] is None]

    async def fetch_last(
        self, statement: Source, parameters: Mapping[str, Parameter] = _NO_PARAMETERS
    ) -> list[tuple[Any, ...]]:
        """Run the last query of a `read`, and roll back. Raises the exceptions of `execute`."""
        rows = await self.fetch(statement, parameters)
        if not self._autocommit:
            await self._exchange.roll_back()
        self.rolled_back = True
        self.end()
        return rows

    async def together(
        self, *asked: BoundStatement, report_duplicate: bool = False, then_application: bool = False
    ) -> list[Answer]:
        """Run several statements in order: as one text in one round trip where possible, else one after the other.

        Use this for statements that do not need each other's answers. If one fails, the next ones do not run. Raises
        the exceptions of `execute`. `report_duplicate` only applies to the first statement. The time limit is that of
        one statement. A cancellation closes the connection.

        `then_application` saves a round trip if `run_as_application` comes next, by switching to its settings now.
        """
        results = await self._run(asked, report_duplicate=report_duplicate, then_application=then_application)
        return [Answer(list(result.rows or ()), result.affected_rows) for result in results]

    async def is_undoable(self) -> bool:
        """Return whether a rollback would undo all writes so far. Raises the exceptions of `execute`."""
        *_, rollback = await self._run([(Statement(sql), _NO_PARAMETERS) for sql in EMPTY_ROLLBACK])
        if not rollback.warning_count:
            return True
        (warnings,) = await self._run([(Statement("SHOW WARNINGS"), _NO_PARAMETERS)])
        return not warns_of_left_rows(warnings)

    async def application(self) -> Application:
        """Return the session that `run_as_application` uses. Raises the exceptions of `execute`."""
        if self._connection.application is None:
            (row,) = await self.fetch(Statement(READ_SERVER))
            server = Server(*row)
            sample = await self._sampler.sample(self.dsn, server.defaults, self._times.connect_s)
            self._connection.application = choose_session(server, sample, self.dsn.time_zone)
        return self._connection.application

    async def identity(self) -> tuple[int, str]:
        """Return the session's id and the server's UUID, as the server told them when this connection first asked.

        Behind a proxy, this id differs from `connection_id`. Raises the exceptions of `execute`.
        """
        if self._connection.identity is None:
            ((session_id, server),) = await self.fetch(_IDENTITY)
            self._connection.identity = session_id, server
        return self._connection.identity

    async def run_as_application(self, sql: bytes) -> Result:
        """Run a user's statement with the settings of their application.

        The caller ensures that it is one statement, and cannot commit. MySQL is not told to refuse a second
        one, because that command would reset the ROW_COUNT() of the user's previous statement.

        It has no time limit. Raises the driver's exceptions, which contain values, and StatementFailed. After
        an error that has only undone the statement, `failure` stays None and the transaction goes on. A cancellation
        closes the connection.
        """
        results: list[Result] = []
        await self.run_several_as_application([sql], results.append)
        return results[0]

    async def run_several_as_application(
        self, texts: Sequence[bytes], on_result: Callable[[Result], object], *, are_last: bool = False
    ) -> None:
        """Like `run_as_application`, in one round trip. With several or `are_last`, `can_join` must just have agreed.

        Each result is passed to `on_result` when it arrives. No statement runs after one that has failed.

        If they `are_last`, the query of `require_last` follows them in their text, so that their rows stay locked for
        one round trip less. Its answer only takes effect in `complete`, so that it is not taken for the user's error.
        """
        self.refuse_if_over()
        if not (self.ran_application and self._connection.as_application):
            await self._run([], then_application=True)
        if not are_last or (precondition := self._take_last_precondition()) is None:
            await send_user_statements(self._exchange, texts, on_result)
            return
        ours = [(await self.application()).set_back, self._sql(*precondition.query)]
        await send_user_statements(self._exchange, texts, on_result, then=ours)
        results, failure = await self._exchange.send_all(ours, are_sent=True)
        self._connection.as_application = not results
        if not isinstance(failure, Exception | None):
            raise failure
        self._early_answer = _EarlyAnswer(precondition, results[1:], failure)

    def _take_last_precondition(self) -> Precondition | None:
        for requirement in self._last_requirements:
            requirement()
        precondition, self._precondition = self._precondition, None
        return precondition

    def _hear_early_answer(self) -> bool:
        """Raise like `_run` would have. Return whether there was an answer, which then no longer counts."""
        answer, self._early_answer = self._early_answer, None
        if answer is not None:
            self._hear(answer.precondition, answer.results)
            if answer.failure is not None:
                raise answer.failure
        return answer is not None

    def set_row_lock_timeout(self, seconds: int | None = None) -> str:
        """Return the statement that lets further ones wait so long for a row, or with None, as long as usual."""
        setting = row_lock_timeout(seconds or self._times.row_lock_s, oceanbase=self.is_oceanbase)
        return f"SET SESSION {setting.name} = {setting.value}"

    async def can_join(self) -> bool:
        """Allow several statements in a text, unless a proxy refuses that. Raises the exceptions of `execute`."""
        return await self._exchange.allow_several()

    async def fetch_one(
        self, statement: Source, parameters: Mapping[str, Parameter] = _NO_PARAMETERS
    ) -> tuple[Any, ...] | None:
        """Run a query for at most one row. Raises LookupError if there are more, and the exceptions of `execute`."""
        rows = await self.fetch(statement, parameters)
        if len(rows) > 1:
            raise LookupError("a query for one row found several")
        return rows[0] if rows else None

    def require(self, precondition: Precondition) -> None:
        """Send this query ahead of the next statement, in the same round trip where possible.

        After an objection, that statement raises StatementFailed of kind BACK_OFF. MySQL keeps the query's metadata
        locks until the transaction ends, so nobody can drop or truncate its tables in between.
        """
        self._precondition = precondition

    async def check_precondition(self) -> None:
        """Send the query of `require` now, unless a statement has taken it along. Raises like `execute`."""
        if self._precondition is not None:
            await self._run([])

    def before_commit(self, action: Callable[[], Awaitable[None]]) -> None:
        """Run `action` in this transaction after its work has returned. If it fails, the work fails."""
        self._before_commit.append(action)

    def check_last(self, check: Callable[[], Awaitable[None]]) -> None:
        """Like `before_commit`, but after all of those actions, which may write."""
        self._last_checks.append(check)

    def require_last(self, requirement: Callable[[], None]) -> None:
        """Have a precondition checked after the last write. `requirement` passes it to `require` when it is due.

        It can be called more than once. No quote in the query may follow a backslash; see `_prepare_session`.
        """
        self._hear_early_answer()  # it does not cover this one
        self._last_requirements.append(requirement)

    async def complete(self) -> None:
        """Run the actions from `before_commit` in order, and then the last checks. Only for the lane."""
        for action in self._before_commit:
            await action()
        if not self._hear_early_answer():
            self._precondition = self._take_last_precondition()
        for check in self._last_checks:
            await check()
        if self._last_checks or self._last_requirements:
            await self.check_precondition()

    def when_over(self, action: Callable[[Stage], None]) -> None:
        """Call `action` once when the transaction is over, however it ends, also if its caller was cancelled.

        The stage is COMMITTED after the OK packet of COMMIT, COMMITTING if the COMMIT is unconfirmed, and otherwise an
        earlier one. `action` must not raise exceptions.
        """
        self._when_over.append(action)

    def over(self, stage: Stage) -> None:
        """Run the actions from `when_over`. Only for the lane."""
        for action in self._when_over:
            action(stage)

    def end(self) -> None:
        """Refuse further statements. The lane calls this after the work has ended."""
        self._exchange.end()

    async def _run(
        self, statements: Sequence[BoundStatement], *, report_duplicate: bool = False, then_application: bool = False
    ) -> list[Result]:
        """Run statements with our settings. Changes of the settings, and the precondition, share their round trip."""
        self._hear_early_answer()
        self.refuse_if_over()
        switch = [(await self.application()).set_statement] if then_application else []
        precondition, self._precondition = self._precondition, None
        query = [] if precondition is None else [self._sql(*precondition.query)]
        texts = [self._sql(*statement) for statement in statements]
        set_back = await self._prepare_session([*query, *texts])
        first = len(set_back) + len(query)
        results, failure = await self._exchange.send_all(
            [*set_back, *query, *texts, *switch], report_duplicate_at=first if report_duplicate else None
        )
        if results:  # otherwise, even `set_back` has not run
            self._connection.as_application = then_application and failure is None
            self.ran_application |= self._connection.as_application
        if precondition is not None and isinstance(failure, Exception | None):
            self._hear(precondition, results[len(set_back) :])
        if failure is not None:
            raise failure
        return results[first : first + len(texts)]

    async def _prepare_session(self, texts: list[bytes]) -> list[bytes]:
        """Ensure that the literals in our texts will be read as they are meant. Return what must be sent ahead."""
        if self._connection.as_application:
            set_back = (await self.application()).set_back
            # A proxy may split the whole text before `set_back` has taken effect. But unless a quote follows a
            # backslash, a literal ends at the same place in every SQL mode. Only of MySQL do we know that it reads
            # each statement's values in the mode that the one before has left.
            ambiguous = b"\\" if self.is_oceanbase else b"\\'"
            if not any(ambiguous in text for text in texts):
                return [set_back]
            await self._exchange.send(set_back)
            self._connection.as_application = False
        if not self._connection.lost and not self._connection.doubles_quotes:
            # In another mode, the literals would allow SQL injection.
            raise self.doom(StatementFailed(None, Kind.DEFECT, "the session lost NO_BACKSLASH_ESCAPES"))
        return []

    def _hear(self, precondition: Precondition, results: list[Result]) -> None:
        """Raise the objection, if there is one. It goes before the error of a later statement, which it may explain."""
        if not results and self.failure is not None and precondition.on_error is not None:
            precondition.on_error(self.failure)
        if results:
            reason = precondition.objection(list(results[0].rows or ()))
        elif self.failure is not None and self.failure.errno == NO_SUCH_TABLE:
            reason = precondition.objection(None)
        else:
            return
        if reason is not None:
            self._exchange.failure = StatementFailed(None, Kind.BACK_OFF, reason)
            raise self._exchange.failure

    def _sql(self, statement: Source, parameters: Mapping[str, Parameter]) -> bytes:
        reason: str | None = None
        try:
            sql = statement_of(statement).sql(parameters, oceanbase=self.is_oceanbase)
        except Unsendable as unsendable:
            reason = str(unsendable)
        if reason is not None:
            raise self.doom(StatementFailed(None, Kind.DATA, reason))
        return sql
