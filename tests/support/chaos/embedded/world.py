"""What an embedded run has: one database, and two `receiver work` with their nodes, each behind a proxy."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from tests.support.chaos.embedded import app
from tests.support.chaos.work import CALLS_VARIABLE
from tests.support.chaos.world import Member, World
from tests.support.database.admin import sql
from tests.support.receiver.fixtures.commands import ran

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping
    from pathlib import Path

SIDE: Final = "receiver"
"""The name of the only MySQL, for the faults that both kinds of runs have."""
POOLS: Final = ("--threads", "--processes")


class EmbeddedWorld(World):
    """The product runs with its defaults, also for the lease. With `beside`, the last worker and its node are old."""

    def __init__(self, folder: Path, beside: str | None = None) -> None:
        super().__init__(folder, beside=beside)
        self.locked_until = 0.0
        """Until this `time.monotonic()`, MySQL may keep the locks of a frozen connection."""

    async def _open(self) -> None:
        await self._create_database(app.TABLES)
        await self._install("--embedded")
        self.calls_file.touch()
        await self._start_workers(f"{app.__name__}:app", {CALLS_VARIABLE: str(self.calls_file)})

    async def _create_database(self, tables: Iterable[str]) -> None:
        server = await self._server()
        self.servers = {SIDE: server}
        database = await asyncio.to_thread(server.create_database, "shop")
        self.receiver_dsn = database.admin
        self.account = await asyncio.to_thread(server.create_account, database, ["ALL PRIVILEGES"])
        self.variables = {"ORBIT_RECEIVER_DSN": self.account.render()}
        for statement in tables:
            await sql(self.account, statement)

    async def _install(self, *options: str) -> None:
        installed = await ran.one("init", *options, variables=self.variables)
        assert installed.code == 0, installed

    async def _start_workers(self, name: str, more: Mapping[str, str]) -> None:
        for number, pool in enumerate(POOLS):
            dsn = await self._through(SIDE, self.account)
            variables = {**self.variables, **more, "ORBIT_RECEIVER_DSN": dsn.render()}
            root = self._root_of(number)
            self._keep_running(Member(("work", name, pool), variables, own_group=True, root=root))
        for member in self.members:
            await member.consuming()
