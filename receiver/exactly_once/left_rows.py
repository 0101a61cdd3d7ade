"""Fails a task that has written a table without rollback, such as MyISAM's. Each further attempt would write it again.

With `enforce_gtid_consistency`, MySQL refuses such a write. Otherwise, it only tells of it in a rollback.
"""

from __future__ import annotations

from contextlib import closing, contextmanager, suppress
from typing import TYPE_CHECKING

from orbit.error_numbers import NOT_ROLLED_BACK
from orbit.mysql.transaction import EMPTY_ROLLBACK
from orbit.sdk.runner.review import NeedsReview

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit.sdk.runner.outcome import Crashed, Failed
    from receiver.exactly_once.link import Link
    from receiver.receipts.runs import Run


class RowsNotRolledBack(NeedsReview):
    """`receiver.core.observe.causes` explains it by this name."""

    place = "its write to a table without rollback"

    def outcome(self, *, effect_uncertain: bool) -> Crashed | Failed:
        """Fail for good, because the way to a review leads through another attempt."""
        return super().outcome(effect_uncertain=True)


@contextmanager
def stopping_for_left_rows(link: Link, run: Run) -> Iterator[None]:
    """Raise RowsNotRolledBack at the end of a block that has made such a write, also in place of its exception."""
    try:
        yield
    except Exception:
        _stop_if_rows_are_left(link, run)
        raise
    _stop_if_rows_are_left(link, run)


def _stop_if_rows_are_left(link: Link, run: Run) -> None:
    interruption = run.attempt.interruption
    if link.accepts_outside_writes or (interruption is not None and interruption.is_in_database):
        return  # an interrupted driver may have left an answer unread

    def read_warnings() -> list[int]:
        with closing(link.real.cursor()) as cursor:
            for statement in (*EMPTY_ROLLBACK, "SHOW WARNINGS"):
                cursor.execute(statement)
            return [code for _level, code, _message in cursor.fetchall()]

    with suppress(link.driver.Error):  # the connection is lost, which `once` finds out too
        if NOT_ROLLED_BACK in link.run_alone(read_warnings):
            raise run.attempt.record_stop(RowsNotRolledBack)
