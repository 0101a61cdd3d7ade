"""A running receiver's lanes, and the checks that guard them."""

from __future__ import annotations

from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, NamedTuple

from orbit.mysql.connection.hosts import Hosts
from orbit.mysql.lane import Lane
from orbit.mysql.pool import LanePool
from receiver.core.restore.fence import Fence
from receiver.core.restore.halt import halt_after_restore
from receiver.core.setup.admission import Admission
from receiver.core.setup.probe import Probe

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from receiver.core.settings import ConsumeSettings


class Database(NamedTuple):
    """The probe and the quarantine's writer have lanes of their own, so that they never wait for a handler."""

    lanes: LanePool
    quarantine_lane: Lane
    probe: Probe
    fence: Fence
    admission: Admission


@asynccontextmanager
async def open_database(settings: ConsumeSettings) -> AsyncIterator[Database]:
    """Provide the lanes, which connect when they are first used."""
    dsn, allowance = settings.dsn, settings.allowance
    # When a restore begins, the receiver pauses. It exits instead if an embedded Orbit's tables are restored too.
    fence = Fence(
        settings.scope, halt_after_restore if settings.embedded else None, has_handler=settings.handler is not None
    )
    # The fence looks for a restore in each transaction that stores events, and on each new connection.
    admission = Admission(settings, require_fence=fence.require, check_server=fence.check_server)
    # The lanes share `hosts`, so that they agree on the primary server, and run the same checks on it.
    hosts = Hosts(dsn.hosts, admit=admission.admit_connection, guard=fence.guard)
    transactions = settings.transactions + settings.spare_transactions
    async with (
        LanePool(dsn, transactions, settings.lane_times, name="receiver", hosts=hosts, allowance=allowance) as lanes,
        Lane(dsn, name="receiver-probe", hosts=hosts, allowance=allowance) as probe_lane,
        Lane(dsn, name="receiver-quarantine", hosts=hosts, allowance=allowance) as quarantine_lane,
    ):
        yield Database(lanes, quarantine_lane, Probe(probe_lane, **admission.for_store), fence, admission)
