"""What an embedded run has: one database, and two `receiver work` with their nodes, each behind a proxy."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from tests.support.chaos.embedded import app
from tests.support.chaos.work import CALLS_VARIABLE
from tests.support.chaos.world import Member, World
from tests.support.database.admin import sql
from tests.support.receiver.commands import ran

if TYPE_CHECKING:
    from pathlib import Path

SIDE: Final = "receiver"
"""The name of the only MySQL, for the faults that both kinds of runs have."""
POOLS: Final = ("--threads", "--processes")


class EmbeddedWorld(World):
    """The product runs with its defaults, also for the lease."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.locked_until = 0.0
        """Until this `time.monotonic()`, MySQL may keep the locks of a frozen connection."""

    async def _open(self) -> None:
        server = await self._server()
        self.servers = {SIDE: server}
        database = await asyncio.to_thread(server.create_database, "shop")
        self.receiver_dsn = database.admin
        self.account = await asyncio.to_thread(server.create_account, database, ["ALL PRIVILEGES"])
        self.variables = {"ORBIT_RECEIVER_DSN": self.account.render()}
        installed = await ran.one("init", "--embedded", variables=self.variables)
        assert installed.code == 0, installed
        for statement in app.TABLES:
            await sql(self.account, statement)
        self.calls_file.touch()
        for pool in POOLS:
            dsn = await self._through(SIDE, self.account)
            variables = {"ORBIT_RECEIVER_DSN": dsn.render(), CALLS_VARIABLE: str(self.calls_file)}
            self._keep_running(Member(("work", f"{app.__name__}:app", pool), variables, own_group=True))
        for member in self.members:
            await member.consuming()
