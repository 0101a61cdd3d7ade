"""Send a user's statements. Unlike ours, they have no time limit, and the transaction can survive their errors."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from orbit.error_numbers import LOCK_NOWAIT
from orbit.mysql.connection.driver import Result, errno_of, from_driver
from orbit.mysql.errors import Kind, StatementFailed, classify_application

if TYPE_CHECKING:
    from orbit.mysql.exchange import Exchange

SEPARATOR: Final = b"\n;"
"""It joins a user's statements. The line break ends a comment."""

CANCELLED: Final = "a statement was cancelled"


async def send_user_statements(
    exchange: Exchange, texts: Sequence[bytes], on_result: Callable[[Result], object], then: Sequence[bytes] = ()
) -> None:
    """Send them as one text, and pass each result on when it arrives. A cancellation closes the connection.

    The text ends with our statements in `then`. If this returns, the caller must read their answers at once.
    """
    connection = exchange.connection
    exchange.sending = True
    try:
        # OceanBase also splits a text at some semicolons that MySQL's rules put inside a comment.
        if exchange.is_oceanbase and any(b";" in text for text in texts):
            await connection.forbid_several()
        whole = [*texts, *then]
        for number in range(1, len(texts) + 1):
            result = await (connection.send(SEPARATOR.join(whole)) if number == 1 else connection.next_answer())
            exchange.check(result, more=number < len(whole))
            on_result(result)
    except BaseException as error:
        exchange.sending = False
        await _judge(exchange, error)
        raise
    exchange.sending = False


async def _judge(exchange: Exchange, error: BaseException) -> None:
    """Find out whether the transaction has survived the error of a user's statement.

    A conflict with another transaction ends it, unless the statement has asked for that error with NOWAIT.
    """
    errno = errno_of(error)
    if not from_driver(error):
        exchange.connection.drop()
        unreadable = StatementFailed(None, Kind.DATA, "a row could not be read")
        exchange.doom(unreadable if isinstance(error, Exception) else StatementFailed(None, Kind.RETRY, CANCELLED))
    elif errno != LOCK_NOWAIT and classify_application(errno, oceanbase=exchange.is_oceanbase).is_transient:
        exchange.doomed_by(error, report_duplicate=False)
    else:
        # An error packet does not say whether the transaction is still open, but the next answer does. In MySQL,
        # a diagnostic statement leaves ROW_COUNT() and the warnings as the error has left them.
        await exchange.send(b"DO 0" if exchange.is_oceanbase else b"SHOW ERRORS LIMIT 0")
