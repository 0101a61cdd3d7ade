"""Send the texts of one transaction, read their answers, and remember whether one of them failed."""

from __future__ import annotations

import asyncio
from typing import Final

from orbit.error_numbers import DUPLICATE_KEY
from orbit.mysql.connection.driver import Connection, Result, errno_of
from orbit.mysql.connection.session import is_oceanbase
from orbit.mysql.errors import DatabaseError, DuplicateKey, Kind, Stage, StatementFailed, classify, keeps_connection

JOINED_BYTES: Final = 1024 * 1024
"""Longer statements are not joined, because max_allowed_packet limits the whole text."""


class Exchange:
    """What one transaction has sent on its connection, and whether it may go on.

    It runs one statement at a time. After a failed statement, the transaction must be rolled back. Most errors only
    undo the statement (such as 1205), but others undo the whole transaction, and the next statement would silently open
    a new one (1213). In both cases, continuing could commit only a part. So further statements are refused, and the
    lane rolls back even if the work has caught the error.
    """

    def __init__(self, connection: Connection, statement_s: float) -> None:
        self.connection = connection
        self._statement_s = statement_s
        self._began = False
        self._ended = False
        self.sending = False
        """Whether an answer is still due."""
        self.failure: DatabaseError | None = None
        self.statements = 0
        self.changed = False

    @property
    def is_oceanbase(self) -> bool:
        """Whether the server is OceanBase."""
        return is_oceanbase(self.connection.server_version)

    def refuse_if_over(self) -> None:
        """Raise unless the transaction can take another statement now."""
        if self._ended:
            raise RuntimeError("the transaction has ended")
        if self.sending:
            raise RuntimeError("a transaction runs one statement at a time")
        if self.failure is not None:
            raise StatementFailed(self.failure.errno, self.failure.kind, "an earlier statement failed")

    async def send(self, text: bytes) -> None:
        """Run a fixed text that means the same with any settings."""
        _, failure = await self.send_all([text])
        if failure is not None:
            raise failure

    async def send_all(
        self, texts: list[bytes], *, report_duplicate_at: int | None = None, are_sent: bool = False
    ) -> tuple[list[Result], BaseException | None]:
        """Return the results up to the first failure, and that failure, which the caller must raise.

        If the texts `are_sent`, as the end of a user's text, this only reads their answers.
        """
        self.refuse_if_over()
        self.statements += len(texts)
        connection = self.connection
        results: list[Result] = []
        error: BaseException | None = None
        self.sending = True
        try:
            async with asyncio.timeout(self._statement_s):
                joined = are_sent or (
                    len(texts) > 1 and sum(map(len, texts)) <= JOINED_BYTES and await connection.allow_several()
                )
                for number, sql in enumerate(texts, 1):
                    if are_sent or (joined and results):
                        result = await connection.next_answer()
                    else:
                        result = await connection.send(b";".join(texts) if joined else sql)
                    self.check(result, more=joined and number < len(texts))
                    results.append(result)
        except DatabaseError:
            raise
        except BaseException as caught:  # noqa: BLE001 - converted below, outside, so that it is not the context
            error = caught
        finally:
            self.sending = False
        if error is None:
            return results, None
        return results, self.doomed_by(error, report_duplicate=len(results) == report_duplicate_at)

    async def allow_several(self) -> bool:
        """Allow several statements in a text if possible, and return whether it is."""
        self.refuse_if_over()
        self.sending = True
        try:
            return await self.connection.allow_several()
        except BaseException as error:  # noqa: BLE001 - a cancellation is raised unchanged
            raise self.doomed_by(error, report_duplicate=False) from None
        finally:
            self.sending = False

    async def roll_back(self) -> None:
        """End the server's transaction on purpose, so that `check` does not object."""
        self._began = False
        await self.send(b"ROLLBACK")

    def end(self) -> None:
        """Refuse further statements.

        If a task of the work is still running a statement, the connection is dropped, because the answer could be
        mistaken for that of COMMIT.
        """
        self._ended = True
        if self.sending:
            self.connection.drop()
            self.doom(StatementFailed(None, Kind.DEFECT, "the work ended before its statement did"))

    def doomed_by(self, error: BaseException, *, report_duplicate: bool) -> BaseException:
        """Record an error of the driver as the failure, and return what the caller must raise."""
        errno = errno_of(error)
        if not keeps_connection(errno, oceanbase=self.is_oceanbase):
            self.connection.drop()
        if report_duplicate and errno == DUPLICATE_KEY:
            return self.doom(DuplicateKey())
        reason = "no answer in time" if isinstance(error, TimeoutError) else _unnumbered(error, errno)
        failure = self.doom(StatementFailed(errno, classify(Stage.WORKING, errno, oceanbase=self.is_oceanbase), reason))
        # Raise a cancellation, KeyboardInterrupt and similar exceptions unchanged.
        return failure if isinstance(error, Exception) else error

    def check(self, result: Result, *, more: bool = False) -> None:
        """Take note of an answer, and raise if it is not as expected. `more` says whether another must follow."""
        if bool(result.has_next) != more:
            self.connection.drop()
            raise self.doom(StatementFailed(None, Kind.DEFECT, "the statement had several results"))
        self.changed = self.changed or (result.rows is None and result.affected_rows > 0)
        if self.connection.in_transaction:
            self._began = True
        elif self._began:
            # DDL and some other statements commit automatically. Earlier changes cannot be rolled back any more.
            raise self.doom(StatementFailed(None, Kind.DEFECT, "the statement ended the transaction by itself"))

    def doom(self, failure: DatabaseError) -> DatabaseError:
        """Record `failure` unless there is an earlier one, and return it."""
        if self.failure is None:
            self.failure = failure
        return failure


def _unnumbered(error: BaseException, errno: int | None) -> str:
    """Return the class of an exception without an error number. It is often a defect."""
    return type(error).__name__ if errno is None else ""
