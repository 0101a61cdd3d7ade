"""The checker of `make chaos` is checked: eight common mistakes, each found by the invariant that is named here.

The same faults happen to a receiver without a mistake, and the checker has nothing to say.
"""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

import pytest

from orbit.protocol.events.event import Event
from orbit.protocol.http.tasks import EventType
from tests.support.chaos import look
from tests.support.chaos.checker import doubt_ends_its_connection, only_whole_transactions_are_committed, violations
from tests.support.chaos.history import History, Snapshot, connections_of
from tests.support.database import admin
from tests.support.platform.deliveries import end_leases
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.database import NAME, ReceiverDatabase
from tests.support.receiver.fixtures.process import (
    ReceiverProcess,
    cancelled_task,
    deliveries,
    message,
    receiver_variables,
    subscribe,
    until_deliveries,
)
from tests.support.receiver.handlers import shop_handler
from tests.support.wire.events import an_event, an_id
from toxiproxy import CutAfterStatement, CutBeforeCommit, End, HoldCommit, MySQLProxy

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

    from orbit.mysql.dsn import DSN
    from tests.support.platform.nodes import Api, Node

DEADLINE_S: Final = 40.0
MODULE: Final = "tests.support.chaos.mutants"


@dataclass
class Subject:
    """A receiver process behind a proxy, and what was seen of its tables."""

    database: ReceiverDatabase
    proxy: MySQLProxy
    api: Api
    platform: DSN
    subscription_id: str
    process: ReceiverProcess
    snapshots: list[Snapshot] = field(default_factory=list)

    async def look(self) -> Snapshot:
        """Take a snapshot, for the checker too."""
        self.snapshots.append(
            await asyncio.to_thread(look.snapshot, self.database.dsns.admin, self.platform, self.subscription_id)
        )
        return self.snapshots[-1]

    async def sent(self) -> dict[str, str]:
        """The events that the platform has."""
        return await asyncio.to_thread(look.sent, self.platform, self.subscription_id)

    def time_out(self) -> None:
        """Let the transaction that the receiver waits for run out of time."""
        self.process.send(signal.SIGUSR1)

    async def submit(self) -> str:
        """Submit a task that has no event yet."""
        task_id: str = (await self.api.submit()).json()["task"]["task_id"]
        return task_id

    async def rest(self) -> None:
        """Wait until all deliveries are acknowledged."""
        await until_deliveries(
            self.platform, self.subscription_id, lambda rows: {row["state"] for row in rows} == {"ACKED"}
        )

    async def violations(self) -> dict[str, list[str]]:
        """What the checker finds."""
        await self.look()
        sent = await self.sent()
        return violations(History(sent, self.snapshots, connections=connections_of(self.proxy)))


async def nothing(subject: Subject) -> None:
    """An event, and no fault."""
    await cancelled_task(subject.api)


async def commit_held(subject: Subject) -> None:
    """The COMMIT is under way for so long that the receiver tries again, or has acknowledged."""
    release = asyncio.Event()
    armed = subject.proxy.arm(HoldCommit(release))
    await cancelled_task(subject.api)
    await armed.wait(DEADLINE_S)
    subject.time_out()

    async def gone_on() -> bool:
        return bool(
            (await subject.look()).acknowledged - subject.snapshots[0].acknowledged or await subject.database.waiting()
        )

    await eventually(gone_on)
    release.set()
    await armed.wait_finished(DEADLINE_S)


async def deadlock(subject: Subject) -> None:
    """Another session has the view's row and wants the event's. InnoDB rolls the receiver back."""
    task_id = await subject.submit()
    async with admin.session(subject.database.dsns.admin) as other:
        await other.sql("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")
        await other.sql("START TRANSACTION")
        # With more changes than the receiver, so that it is the one to be rolled back.
        rows = [(NAME, subject.api.queue_id, task_id), *(("other", "", f"{number}") for number in range(50))]
        for row in rows:
            await other.sql(
                "INSERT INTO receiver_task_views VALUES (%s, %s, %s, 1, '', '', NULL, 1, NOW(), NOW())", *row
            )
        await subject.api.cancel(task_id)
        await subject.database.until_waiting(1)
        [event_id] = [
            row["event_id"]
            for row in await deliveries(subject.platform, subject.subscription_id)
            if row["task_id"] == task_id
        ]
        await other.sql("SELECT 1 FROM receiver_inbox WHERE event_id = %s FOR UPDATE", event_id)
        await other.sql("ROLLBACK")


async def commit_lost_in_silence(subject: Subject) -> None:
    """The COMMIT never arrives, and nobody says so. Then the server ends the session."""
    armed = subject.proxy.arm(CutBeforeCommit(End.SILENCE))
    await cancelled_task(subject.api)
    await subject.database.sql("KILL %s", (await armed.wait(DEADLINE_S)).thread_id)
    subject.time_out()


async def connection_lost_before_commit(subject: Subject) -> None:
    """The connection ends after the last statement."""
    armed = subject.proxy.arm(CutAfterStatement(3, End.RST))
    await cancelled_task(subject.api)
    await armed.wait(DEADLINE_S)


async def similar_name(subject: Subject) -> None:
    """Another receiver, whose name only differs in the case of its letters, has stored the event before."""
    url = f"/v1/subscriptions/{subject.subscription_id}"
    assert (await subject.api.http.post(f"{url}/pause")).status_code == 200
    task_id = await cancelled_task(subject.api)
    store = subject.database.store(consumer_name=NAME.upper(), queue_id=subject.api.queue_id)
    [event] = [
        event for text in (await subject.sent()).values() if (event := Event.parse(text.encode())).task_id == task_id
    ]
    assert (await store.apply(event)).applied
    assert (await subject.api.http.post(f"{url}/resume")).status_code == 200


async def refused_once(subject: Subject) -> None:
    """The user's own table refuses the event's first delivery."""
    task_id = await subject.submit()
    await subject.database.sql("INSERT INTO orders VALUES (%s, '', 2147483647)", task_id)
    await subject.api.cancel(task_id)
    await subject.process.logged(message("event invalid"))
    await subject.database.sql("DELETE FROM orders WHERE task_id = %s", task_id)
    await end_leases(subject.platform, subject.subscription_id)


Scenario = Callable[[Subject], Awaitable[None]]

MISTAKES: Final[dict[str, tuple[Scenario, str]]] = {
    "acknowledges-before-commit": (commit_held, "acknowledged_is_committed"),
    "looks-after-commit": (commit_held, "nothing_doubled"),
    "repeats-the-statement": (deadlock, "all_or_nothing"),
    "knows-one-exception": (commit_lost_in_silence, "nothing_lost"),
    "pings-before-commit": (connection_lost_before_commit, "nothing_lost"),
    "unchecked-tables": (similar_name, "nothing_lost"),
    "drops-redelivered": (refused_once, "nothing_lost"),
    "stores-no-event": (nothing, "all_or_nothing"),
}


@pytest.fixture
async def start(
    tmp_path: Path, receiver: ReceiverDatabase, node: Node, credentials: dict[str, Any], api: Api, platform_dsn: DSN
) -> Callable[[str], Any]:
    """Run one of the receivers."""
    await receiver.sql(shop_handler.TABLE)
    subscription_id = await subscribe(api, event_types=[EventType.CANCELLED.value])

    @asynccontextmanager
    async def opened(name: str) -> AsyncIterator[Subject]:
        async with MySQLProxy(*receiver.dsns.run.hosts[0]) as proxy:
            through = receiver.dsns.run.with_host("127.0.0.1", proxy.port)
            variables = receiver_variables(
                tmp_path,
                url=node.base_url,
                credentials=credentials,
                dsn=receiver.dsns.run,
                subscription_id=subscription_id,
            )
            variables["STORE_DSN"] = through.render()
            async with ReceiverProcess(name, variables=variables, module=MODULE) as process:
                await process.logged(message("consuming"))
                subject = Subject(receiver, proxy, api, platform_dsn, subscription_id, process)
                await subject.look()
                yield subject

    return opened


@pytest.mark.long
@pytest.mark.parametrize("name", MISTAKES)
async def test_a_common_mistake_is_found_by_its_invariant(
    start: Callable[[str], Any], receiver: ReceiverDatabase, name: str
) -> None:
    scenario, invariant = MISTAKES[name]
    if name == "unchecked-tables":
        await receiver.sql("ALTER TABLE receiver_inbox CONVERT TO CHARACTER SET utf8mb4 COLLATE utf8mb4_0900_ai_ci")
    async with start(name) as subject:
        await scenario(subject)
        await subject.rest()
        assert invariant in await subject.violations()


@pytest.mark.long
async def test_without_a_mistake_the_same_faults_violate_nothing(start: Callable[[str], Any]) -> None:
    async with start("right") as subject:
        for scenario in dict.fromkeys(scenario for scenario, _ in MISTAKES.values()):
            await scenario(subject)
            await subject.rest()
            assert await subject.violations() == {}, scenario.__name__


async def test_a_group_sends_nothing_that_the_checker_takes_for_a_mistake(receiver: ReceiverDatabase) -> None:
    events = [an_event(number, task_id=an_id(number, kind="c")) for number in range(4)]
    async with MySQLProxy(*receiver.dsns.run.hosts[0]) as proxy:
        store = receiver.queue(dsn=receiver.dsns.run.with_host("127.0.0.1", proxy.port))
        for given, known in ((events[:2], 0), (events, 2), (events, 4)):
            answers = await asyncio.gather(*(store.apply(event) for event in given))
            assert sum(answer.duplicate for answer in answers) == known
        history = History({}, [], connections=connections_of(proxy))
    assert [*only_whole_transactions_are_committed(history), *doubt_ends_its_connection(history)] == []
