"""Decide which open deliveries a checkpoint of acknowledged events names. No SQL, no clock.

A checkpoint can name `MAX_OPEN` deliveries, but any number can wait for a retry, and for many hours. If it stayed
behind them, each check would list everything that was acknowledged since. So it moves on, and keeps a **mark**: the
first open delivery that it does not name. When most of the open ones are over, it returns to the mark, and everything
after that is listed once more. Until then, a check does not see the unnamed deliveries that are acknowledged.

Released clients refuse unknown members. So the mark is at the end of `open`, followed by 0, which no delivery has.
"""

from __future__ import annotations

from collections.abc import Sequence

from orbit.protocol.http.acknowledged import Checkpoint


def split(checkpoint: Checkpoint) -> tuple[tuple[int, ...], int | None]:
    """Return the open deliveries that a checkpoint names, and its mark if it has one."""
    match checkpoint.open:
        case (*named, mark, 0) if 0 < mark <= checkpoint.after:
            return tuple(named), mark
        case _:
            return checkpoint.open, None


def resumed(checkpoint: Checkpoint, still_open: int, most: int) -> Checkpoint:
    """Return to the mark if at most half as many deliveries are open as a checkpoint can name.

    Half, so that a number that stays near the limit does not cause one repetition after the other.
    """
    named, mark = split(checkpoint)
    if mark is None or 2 * still_open > most:
        return checkpoint
    return Checkpoint(after=mark - 1, at_ms=checkpoint.at_ms, open=named)


def naming(still_open: Sequence[int], mark: int | None, most: int) -> tuple[int, ...]:
    """Return `open` for these ascending numbers, with at most `most` entries. `mark` is that of the last checkpoint."""
    room = max(0, most - 2)
    if mark is None:
        if len(still_open) <= most:
            return tuple(still_open)
        mark = still_open[room]
    return (*(number for number in still_open[:room] if number < mark), mark, 0)
