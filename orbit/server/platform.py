"""The common parts of one Orbit node: database, notifications and limits."""

from __future__ import annotations

import asyncio
import re
import secrets
import socket
from collections import defaultdict
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, TypeVar
from weakref import WeakValueDictionary

from orbit.mysql.group_commit import BatchLimits, GroupCommit
from orbit.server.handoff import Handoff
from orbit.server.reads import BatchedReads
from orbit.server.tally import Tally

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Hashable

    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction
    from orbit.protocol.json.values import Secret
    from orbit.protocol.limits import Limits
    from orbit.server.decide.backlog import Backlog
    from orbit.server.wake import Wake

T = TypeVar("T")
_HOST_MAX = 48
_BATCHES = BatchLimits(enough=8, enough_bytes=64 * 1024)
"""Batches need more time outside the database than in it, so small ones side by side are faster."""


def _node_name() -> str:
    """Return the host's name plus a random part, because several nodes can run on one host."""
    host = re.sub(r"[^A-Za-z0-9._-]", "-", socket.gethostname())[:_HOST_MAX].strip("._-")
    return f"{host or 'node'}-{secrets.token_hex(4)}"


@dataclass(frozen=True, slots=True)
class Platform:
    """The parts of one node. All state that must be kept is in the database.

    `node` is its name in events, attempts and the audit; it changes with each start. `draining` is set when the node
    must stop, and then it accepts no more work. `commits` is for frequent commands, which are committed in batches, and
    `reads` for frequent reads. Other transactions use `read` and `write`. `tally` counts requests and sessions.
    `parent_token` stands for the credential of an embedded Orbit. `handoff` has the sessions that wait for tasks or
    events. `backlogs` has, by queue, what the node remembers about waiting tasks, for as long as a session uses it.
    """

    pool: LanePool
    wake: Wake
    limits: Limits
    parent_token: Secret | None = None
    draining: asyncio.Event = field(default_factory=asyncio.Event)
    node: str = field(default_factory=_node_name)
    tally: Tally = field(default_factory=Tally)
    backlogs: defaultdict[str, WeakValueDictionary[Hashable, Backlog]] = field(
        default_factory=lambda: defaultdict(WeakValueDictionary)
    )
    commits: GroupCommit = field(init=False)
    reads: BatchedReads = field(init=False)
    handoff: Handoff = field(init=False)

    def __post_init__(self) -> None:
        """Create the parts that need others."""
        object.__setattr__(self, "handoff", Handoff(self.draining, self.wake))
        object.__setattr__(self, "commits", GroupCommit(self.pool, _BATCHES))
        object.__setattr__(self, "reads", BatchedReads(self.pool, self.limits.transaction_s))

    async def read(self, work: Callable[[Transaction], Awaitable[T]]) -> T:
        """Call `LanePool.read` with the node's time limit for a transaction."""
        return await self.pool.read(work, budget_s=self.limits.transaction_s)

    async def write(self, work: Callable[[Transaction], Awaitable[T]]) -> T:
        """Call `LanePool.run_again` with that limit. So `work` may run several times, but commits at most once."""
        return await self.pool.run_again(work, budget_s=self.limits.transaction_s)
