"""What a run with imports has: a Django site, and two workers whose tasks reach MySQL through a proxy each."""

from __future__ import annotations

import asyncio
from itertools import count
from typing import TYPE_CHECKING, Final

from tests.support.chaos.embedded.world import POOLS, SIDE, EmbeddedWorld
from tests.support.chaos.world import Member
from tests.support.django_once.site import Site

if TYPE_CHECKING:
    from pathlib import Path

STEPS: Final = 200
RETENTION: Final = "5s,failed=1h"
"""It is shorter than a lease, so each import that loses its worker has old receipts. Failures stay for the checker."""


class ImportsWorld(EmbeddedWorld):
    """The steps of a `mutant` have a plain `atomic` in place of `once`. With `beside`, the last worker is old."""

    def __init__(self, folder: Path, *, mutant: bool, beside: str | None = None) -> None:
        super().__init__(folder, beside)
        self._settings = {"RECEIVER_RETENTION": RETENTION} | ({"SITE_MUTANT": "1"} if mutant else {})
        self._numbers = count()
        self.turn = asyncio.Lock()
        """One fault at a time, because each needs a second worker to prove its effect."""

    async def _open(self) -> None:
        await self._create_database(["CREATE TABLE imports (name VARCHAR(50) PRIMARY KEY)"])
        self.site = await self._stack.enter_async_context(Site(self.account, self._folder))
        self.points = self.site.points
        for number, pool in enumerate(POOLS):
            dsn = await self._through(SIDE, self.account)
            variables = self.site.variables | self._settings | {"SITE_DATABASE": dsn.render()}
            root = self._root_of(number)
            self._keep_running(Member(("work", pool, "-c", "12"), variables, own_group=True, root=root))
        await self.until_all_work()

    async def until_all_work(self) -> None:
        """Wait until each worker takes tasks."""
        for member in self.members:
            await member.consuming()

    def new_name(self, kind: str) -> str:
        """Return the name for an import by this kind of task."""
        return f"{kind}-{next(self._numbers)}"

    async def send(self, name: str, step_s: float) -> None:
        """Send an import. Its row in `imports` commits with it, so a restore takes back both or neither."""
        async with self.busy[SIDE]:
            await self.site.send(
                f"connection.cursor().execute('INSERT INTO imports VALUES (%s)', [{name!r}]);"
                f" send_steps({name.partition('-')[0]!r}, {name!r}, {STEPS}, {step_s})"
            )
