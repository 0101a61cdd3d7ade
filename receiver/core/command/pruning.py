"""What a feature's cleaner gets from `receiver prune`."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from functools import partial
from typing import Final

from orbit.error_numbers import TABLE_DENIED
from orbit.mysql.dsn import DSN
from orbit.mysql.errors import NotCommitted
from orbit.mysql.lane import Lane
from orbit.sdk import ErrorCode, HTTPError, OrbitClient
from receiver.core.command.run import print_stderr
from receiver.core.records.outbox.rows import CALL_TIMEOUT_S, Outbox
from receiver.core.retention.common import Commit
from receiver.core.settings import PRUNE_DSN_VARIABLE, Settings

ACCOUNT_ADVICE: Final = f"set {PRUNE_DSN_VARIABLE} to an account with"


@dataclass
class PruneRun:
    """`dsn` has the account that deletes."""

    dsn: DSN
    settings: Settings
    older_than: timedelta
    _printed: set[str] = field(default_factory=set)

    @asynccontextmanager
    async def session(
        self, *, if_mysql_denies: str, if_orbit_denies: str
    ) -> AsyncIterator[tuple[OrbitClient, Lane, Commit, datetime]]:
        """Yield a client, a connection for reading, a function that commits a deletion, and the cutoff time.

        If MySQL or Orbit denies a permission, the block ends and the matching advice is printed. The command goes on.
        """
        settings = self.settings
        async with (
            OrbitClient(settings.url, settings.credentials) as client,
            Lane(settings.dsn, name="receiver-prune") as lane,
            Lane(self.dsn, name="receiver-prune") as delete_lane,
        ):
            cutoff = await Outbox(lane, settings.credentials.queue_id).now() - self.older_than
            try:
                yield client, lane, partial(delete_lane.run, budget_s=CALL_TIMEOUT_S), cutoff
            except NotCommitted as error:
                if error.errno != TABLE_DENIED:
                    raise
                self._advise(if_mysql_denies)
            except HTTPError as error:
                if error.code != ErrorCode.PERMISSION_DENIED:
                    raise
                self._advise(if_orbit_denies)

    def _advise(self, advice: str) -> None:
        if advice not in self._printed:
            self._printed.add(advice)
            print_stderr(advice)
