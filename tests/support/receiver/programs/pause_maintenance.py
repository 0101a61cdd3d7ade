"""The commands `migrate` and `prune`, which pause halfway so that a test can interrupt them there.

migrate    after one of several steps
prune      before the second COMMIT
"""

from __future__ import annotations

import asyncio
import os
import sys
from datetime import timedelta
from typing import TYPE_CHECKING, Any, TypeVar

from orbit.mysql.lane import Lane
from orbit.mysql.statement import Statement
from orbit.runtime.logs import configure_logging, get_logger
from receiver.core.records import migrate
from receiver.core.records.migrate import STEPS, MigrationStep
from receiver.core.retention import prune, removal
from receiver.core.settings import load_dsn
from tests.support.receiver.fixtures.database import NAME
from tests.support.wire.events import QUEUE

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit.mysql.statement import Source
    from orbit.mysql.transaction import Transaction

T = TypeVar("T")

_log = get_logger("tests.interrupted")


def _index(version: int) -> MigrationStep:
    statement = (
        f"ALTER TABLE receiver_quarantine ADD INDEX test_{version} (task_id), COMMENT 'Result Inbox, version {version}'"
    )
    return MigrationStep(version, f"add the index test_{version}", Statement(statement), {})


MORE = (*STEPS, _index(STEPS[-1].version + 1), _index(STEPS[-1].version + 2))
"""More steps than the receiver has yet."""


class _Holding(Lane):
    """Logs that it is in the middle, and never goes on."""

    commits = 0

    async def define(self, statement: Source, *, budget_s: float) -> None:
        await super().define(statement, budget_s=budget_s)
        if statement is MORE[-2].statement:
            await self._hold()

    async def run(self, work: Callable[[Transaction], Awaitable[T]], *, budget_s: float) -> T:
        async def held(tx: Transaction) -> T:
            done = await work(tx)
            if self.commits == 1:
                await self._hold()
            return done

        value = await super().run(held, budget_s=budget_s)
        self.commits += 1
        return value

    async def _hold(self) -> None:
        _log.info("in the middle")
        await asyncio.Event().wait()


async def _prune(older_than: timedelta) -> None:
    async with prune.Pruner(load_dsn(os.environ), consumer_name=NAME, queue_id=QUEUE) as pruner:
        await pruner.prune_results(await pruner.cutoff(older_than, None), without=(), dry_run=False)


def main(what: str) -> Any:
    """Begin the change, and wait in the middle until the process is killed."""
    configure_logging("INFO")
    for module in (migrate, prune):
        setattr(module, "Lane", _Holding)  # noqa: B010 - it is not exported
    if what == "migrate":
        return asyncio.run(migrate.migrate(load_dsn(os.environ), steps=MORE))
    setattr(removal, "BATCH_SIZE", 2)  # noqa: B010 - it is final
    return asyncio.run(_prune(timedelta(0)))


if __name__ == "__main__":
    main(sys.argv[1])
