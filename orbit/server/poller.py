"""Poll the database for changes by other nodes, and for work that has become due.

Waiting sessions are notified at once about changes that their own node commits (`wake`). For everything else, a node
runs one query for all of its sessions, instead of several for each of them. If other nodes are running, it does so
about eight times a second, so that an event or a task of another node reaches a waiting session within 200 ms.
Otherwise, once a second is enough. So in the first second after the start of a second node, its changes can take a
second.

An embedded node asks less often (`Limits.node_others_s`), because its own worker and receiver usually take the work.
For the same reason, it leaves new deliveries to the node that has made them, unless that node fails to send them with
its next batch.
"""

from __future__ import annotations

import asyncio
import math
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit.runtime.throttle import BATCH_S
from orbit.server.records import news as sql
from orbit.server.wake import instance_key, queue_key, schedules_key, subscription_key

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit.mysql.statement import Parameter
    from orbit.mysql.transaction import Transaction
    from orbit.server.platform import Platform

OTHERS_POLLS: Final = 8
"""Another node counts as running until so many queries have not found it. It may only be connecting again."""

_LEFT_TO_OWN_NODE_US: Final = round(2 * BATCH_S * 1e6)

_KEYS: Final[dict[str, Callable[[str], str]]] = {
    sql.SUBSCRIPTION: subscription_key,
    sql.QUEUE: queue_key,
    sql.INSTANCE: instance_key,
    sql.SCHEDULE: lambda _: schedules_key(),
}


class PollResult(NamedTuple):
    """What a query has found.

    `others` is true if other nodes are running, `due` if the sweeper has something to do, and `waiting` if a task or a
    delivery waits for a session of this node. `delivery_s` is the time until the next lease or delay of a delivery
    ends, if that is soon.
    """

    others: bool = False
    due: bool = False
    waiting: bool = False
    delivery_s: float = math.inf


class _Notification(NamedTuple):
    """What there was to do when the sessions of a key were notified, and when that was, on the loop's clock."""

    marks: set[int]
    at: float


class Poller:
    """One node's poller. Its own connection holds the named lock by which other nodes detect this one."""

    def __init__(self, platform: Platform) -> None:
        self._platform = platform
        self._lane = platform.pool.separate("lookout")
        self._locks = sql.lock_names(platform.pool.database)
        self._notified: dict[str, _Notification] = {}
        self._others_for = 0

    async def poll(self) -> PollResult:
        """Run the query, and notify the sessions that have something to do. Raises NotCommitted. Safe to cancel.

        If there was exactly the same to do the last time, the sessions probably cannot do it now. They are then only
        notified again after `Limits.node_poll_s`.
        """
        wake = self._platform.wake
        parameters: dict[str, Parameter] = {
            **self._locks,
            "node": self._platform.node,
            "age_us": 0 if self._platform.parent_token is None else _LEFT_TO_OWN_NODE_US,
            # An IN list must not be empty, and no id is empty.
            "subscription_ids": wake.watched(subscription_key("")) or [""],
            "queue_ids": wake.watched(queue_key("")) or [""],
            "instance_ids": wake.watched(instance_key("")) or [""],
        }

        async def work(tx: Transaction) -> list[tuple[Any, ...]]:
            return await tx.fetch(sql.NEWS, parameters)

        rows = await self._lane.read(work, budget_s=self._platform.limits.transaction_s)
        kinds = {kind for kind, _, _ in rows}
        found: dict[str, set[int]] = {}
        for kind, name, mark in rows:
            if kind in _KEYS:
                found.setdefault(_KEYS[kind](name), set()).add(int(mark))
        now = asyncio.get_running_loop().time()
        before, self._notified = self._notified, {}
        for key, marks in found.items():
            notified = before.get(key)
            if notified is None or notified.marks != marks or now - notified.at >= self._platform.limits.node_poll_s:
                self._platform.wake.notify(key)
                notified = _Notification(marks, now)
            self._notified[key] = notified
        self._others_for = OTHERS_POLLS if sql.OTHERS in kinds else max(0, self._others_for - 1)
        delivery_s = next((int(mark) / 1e6 for kind, _, mark in rows if kind == sql.DELIVERY), math.inf)
        due = sql.DUE in kinds or delivery_s <= 0
        return PollResult(others=self._others_for > 0, due=due, waiting=bool(self._notified), delivery_s=delivery_s)

    async def close(self) -> None:
        """Close the connection. Safe to repeat and to cancel."""
        await self._lane.close()
