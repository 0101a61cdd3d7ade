"""What a run with flows has: the two workers of an embedded run, with their own nodes or with a separate Orbit."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from orbit.sandbox import PLATFORM_PRIVILEGES
from orbit.server.records.migrate import migrate
from tests.support.chaos.embedded.world import SIDE, EmbeddedWorld
from tests.support.chaos.flows import app
from tests.support.chaos.shop import engine_of
from tests.support.chaos.world import NODE
from tests.support.platform.nodes import NodeProcess, fresh_credentials
from tests.support.receiver.fixtures.process import receiver_variables

if TYPE_CHECKING:
    from pathlib import Path


class FlowsWorld(EmbeddedWorld):
    """`worker` names the application. Leases are short, so that what is lost comes back soon."""

    def __init__(self, folder: Path, worker: str, *, separate: bool, beside: str | None = None) -> None:
        super().__init__(folder, beside)
        self._worker = worker
        self.separate = separate
        self.prefix = "" if separate else "orbit_"
        """That of Orbit's tables, which are in the database of `platform_dsn`."""
        self.application = asyncio.Lock()
        self.person = asyncio.Lock()
        """Each is held while that party acts, so that a restore can stop it."""
        self.ends_taken_back: set[str] = set()
        """The steps whose ends a restore has removed."""

    async def _open(self) -> None:
        await self._create_database(app.TABLES)
        self.engine = engine_of(self.account)
        self.variables |= {
            "RECEIVER_HANDLER": self._worker,
            app.URL_VARIABLE: self.engine.url.render_as_string(hide_password=False),
        }
        if self.separate:
            await self._start_orbit()
            await self._install()
        else:
            self.platform_dsn = self.receiver_dsn
            self.variables["ORBIT_LEASE"] = "10s"
            await self._install("--embedded")
        await self._start_workers(self._worker, {})

    async def _start_orbit(self) -> None:
        server = self.servers[SIDE]
        database = await asyncio.to_thread(server.create_database, "platform")
        self.platform_dsn = database.admin
        account = await asyncio.to_thread(server.create_account, database, PLATFORM_PRIVILEGES)
        await asyncio.to_thread(migrate, account)
        credentials = await fresh_credentials(account)
        node = await self._stack.enter_async_context(NodeProcess(account, program=("-c", NODE)))
        self.nodes.append(node)
        self.variables |= receiver_variables(self._folder, url=node.base_url, credentials=credentials, dsn=self.account)
