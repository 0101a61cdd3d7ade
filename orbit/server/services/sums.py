"""Add up the tasks that have ended, so that the overview need not read them, and ending a task costs nothing more.

A watermark says up to when a stream of tasks is in the sums. Both change in one transaction that has locked the
watermark. So any number of nodes can do this at once, and a step whose COMMIT got no answer is not added twice.
"""

from __future__ import annotations

from datetime import timedelta
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from orbit.server.records import sums as sql
from orbit.server.records.schedules import CLOCK

if TYPE_CHECKING:
    from datetime import datetime

    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction

BEHIND: Final = timedelta(minutes=1)
"""A task gets its time before its COMMIT. The sums stay much further behind the clock than a transaction may take."""
STEP: Final = 1_000


async def add_up(pool: LanePool, budget_s: float) -> None:
    """Bring the sums up to date, and delete old ones. Raises the errors of `LanePool.run`. Safe to cancel."""
    until = await pool.run_again(_begin, budget_s=budget_s)
    first = sql.first_period("day", until)
    streams = await pool.read(lambda tx: tx.fetch(sql.STREAMS), budget_s=budget_s)
    for queue_id, application_id, state, newest, watermark in streams:
        stream = {"queue_id": queue_id, "application_id": application_id, "state": state}
        reached = max(first, watermark or first)
        while reached <= newest and reached < until:
            reached = await pool.run_again(partial(_step, stream, first, until), budget_s=budget_s)
    while await pool.run_again(partial(_finish, until), budget_s=budget_s):
        pass


async def _begin(tx: Transaction) -> datetime:
    """Return up to when this pass counts.

    A COMMIT that waits for a replica can take longer than BEHIND. This transaction writes a row so that it waits behind
    such a COMMIT, whose tasks are then visible to the pass.
    """
    ((now,),) = await tx.fetch(CLOCK)
    until: datetime = now - BEHIND
    await tx.execute(sql.ADVANCE, {"name": sql.BEGUN, "until": until})
    return until


async def _step(stream: dict[str, Any], first: datetime, until: datetime, tx: Transaction) -> datetime:
    """Add about STEP tasks of a stream, none from before `first`. Return its new watermark."""
    name = {"name": " ".join(stream.values())}
    await tx.execute(sql.ADVANCE, {**name, "until": first})
    since: datetime = (await tx.fetch(sql.WATERMARK, name))[0][0]
    if since >= until:
        return since
    if end := await tx.fetch_one(sql.STEP_END, {**stream, "since": since, "until": until, "step": STEP}):
        until = end[0]
    await tx.execute(sql.ADD, {**stream, "since": since, "until": until})
    await tx.execute(sql.ADVANCE, {**name, "until": until})
    return until


async def _finish(until: datetime, tx: Transaction) -> bool:
    """Record the pass, and delete some sums that the overview no longer shows. Return whether more may be left."""
    await tx.execute(sql.ADVANCE, {"name": sql.FINISHED, "until": until})
    more = False
    for window, (period_s, _) in sql.PERIODS.items():
        old: dict[str, Any] = {"period_s": period_s, "before": sql.first_period(window, until), "step": STEP}
        more |= (await tx.execute(sql.FORGET, old)).rowcount == STEP
    return more
