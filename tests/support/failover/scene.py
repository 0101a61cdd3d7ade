"""A platform and a receiver that keep their tables in one replicated group, a worker, and a stream of tasks."""

from __future__ import annotations

import asyncio
import signal
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from datetime import datetime
from itertools import pairwise
from typing import TYPE_CHECKING, Any, Final

from orbit.protocol.http.tasks import EventType, RecoverySafety, RetryPolicy
from orbit.protocol.json.values import Secret, new_id
from orbit.sandbox import PLATFORM_PRIVILEGES
from orbit.sdk import RESULT_EVENT_TYPES, Credentials, OrbitClient, TaskContext
from orbit.server.records.migrate import migrate
from receiver.core.setup.install import init
from tests.support.chaos import look
from tests.support.chaos.checker import violations
from tests.support.chaos.history import History, Told
from tests.support.chaos.work import persist
from tests.support.chaos.world import IMPATIENT, NODE
from tests.support.database import admin
from tests.support.database.servers import new_receiver
from tests.support.platform.clients import subscribe, task
from tests.support.platform.nodes import NodeProcess, fresh_credentials
from tests.support.receiver.fixtures.process import ReceiverProcess, message, receiver_variables
from tests.support.receiver.handlers import shop_handler
from tests.support.sdk.runners import quick, running

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable
    from pathlib import Path
    from typing import Self

    from orbit.mysql.dsn import DSN
    from tests.support.database.group import Group, Member

WORK: Final = "failover.work"
NOBODY: Final = "failover.nobody"
"""A handler that no worker has. Its tasks are cancelled."""
RESULTS: Final = [one for one in EventType if one.value in RESULT_EVENT_TYPES]
REPEATABLE: Final = {
    "recovery_safety": RecoverySafety.IDEMPOTENT,
    "retry": RetryPolicy(max_attempts=50, initial_delay_ms=50, max_delay_ms=200, attempt_timeout_ms=60_000),
}
PRODUCERS: Final = 3
PAUSE_S: Final = 0.1
"""Between two tasks of one producer."""
PATIENCE_S: Final = 60.0


@dataclass(frozen=True, slots=True)
class Figures:
    """What one fault cost. `silence_s` is the longest time without a stored event, from the fault on."""

    silence_s: float
    again: int
    """Deliveries that needed more than one attempt."""
    most_attempts: int
    duplicates: int
    unconfirmed: int

    def __str__(self) -> str:
        return (
            f"silence_s={self.silence_s:.1f} delivered_again={self.again} most_attempts={self.most_attempts}"
            f" duplicates={self.duplicates} unconfirmed={self.unconfirmed}"
        )


class Scene:
    """An asynchronous context manager. The end of the context ends every process."""

    def __init__(
        self, group: Group, primary: Member, folder: Path, *, route: Callable[[DSN], DSN] | None = None
    ) -> None:
        """`route` changes the DSNs of the platform and the receiver. By default, they name all members."""
        self.group = group
        self.primary = primary
        self._folder = folder
        self._route = group.everywhere if route is None else route
        self._stack = AsyncExitStack()
        self._over = False
        self._tasks: list[str] = []
        self._calls: Counter[str] = Counter()
        self._producers: list[asyncio.Task[None]] = []

    async def __aenter__(self) -> Self:
        async with self._stack:
            await self._open()
            self._stack = self._stack.pop_all()
        return self

    async def __aexit__(self, *error: Any) -> None:
        await self._stack.__aexit__(*error)

    async def _open(self) -> None:
        server = self.primary.server
        database = await asyncio.to_thread(server.create_database, "platform")
        account = await asyncio.to_thread(server.create_account, database, PLATFORM_PRIVILEGES)
        self._platform: str = database.name
        await asyncio.to_thread(migrate, account)
        content = await fresh_credentials(account)
        self._credentials = Credentials(queue_id=content["queue_id"], token=Secret(content["token"]))
        self.node = await self._stack.enter_async_context(NodeProcess(self._route(account), program=("-c", NODE)))
        self._client = await self._stack.enter_async_context(OrbitClient(self.node.base_url, self._credentials))
        self._subscription = await subscribe(self._client, event_types=[*RESULTS], attempt_budget=100)
        await self._stack.enter_async_context(self._worker())

        accounts = await new_receiver(server)
        self._receiver: str = accounts.admin.database
        await init(accounts.init)
        await admin.sql(accounts.admin, shop_handler.TABLE)
        variables = receiver_variables(
            self._folder,
            url=self.node.base_url,
            credentials=content,
            dsn=self._route(accounts.run),
            subscription_id=self._subscription,
        )
        variables["RECEIVER_HANDLER"] = "tests.support.receiver.handlers.shop_handler:on_result"
        self.receiver = await self._stack.enter_async_context(ReceiverProcess("consume", variables=variables))
        await self.receiver.logged(message("consuming"))
        self._producers = [asyncio.create_task(self._produce()) for _ in range(PRODUCERS)]
        self._stack.push_async_callback(self._stop_producers)
        await self.flows()

    @asynccontextmanager
    async def _worker(self) -> AsyncIterator[None]:
        """Run a worker that counts its calls."""
        runner = quick(concurrency=8)

        @runner.handler(WORK, version="v1", payload_version="v1")
        async def work(_: Any, context: TaskContext) -> str:
            self._calls[context.attempt_id] += 1
            return context.attempt_id

        client = OrbitClient(self.node.base_url, self._credentials, limits=IMPATIENT)
        async with client, running(runner, client, stop_s=10.0, alone=False):
            yield

    async def _produce(self) -> None:
        """Submit tasks, for the worker and to cancel them. Each call is repeated until there is an answer."""
        while not self._over:
            for handler in (WORK, NOBODY):
                key, content = new_id(), task(self._client, handler=handler, **REPEATABLE)
                accepted = await persist(lambda key=key, content=content: self._client.submit_task(key, content))
                self._tasks.append(accepted.task.task_id)
                if handler == NOBODY:
                    await persist(lambda task_id=accepted.task.task_id: self._client.cancel_task(task_id))
                await asyncio.sleep(PAUSE_S)

    async def _stop_producers(self) -> None:
        for producer in self._producers:
            producer.cancel()
        await asyncio.gather(*self._producers, return_exceptions=True)

    async def flows(self, events: int = 20) -> None:
        """Wait until tasks that are submitted from now on are stored."""
        start = len(self._tasks)
        async with asyncio.timeout(PATIENCE_S):
            while len(self._tasks) < start + events:
                await asyncio.sleep(0.05)
        wanted = set(self._tasks[start : start + events])
        await self.receiver.logged(
            lambda line: line.get("task_id") in wanted and line["message"] in {"event applied", "event duplicate"},
            count=events,
            within_s=PATIENCE_S,
        )

    @asynccontextmanager
    async def measured(self, name: str) -> AsyncIterator[None]:
        """Measure what happens inside, until events are stored again. Print it in one line."""
        begin = len(self.receiver.log)
        yield
        await self.flows()
        log = self.receiver.log[begin - 1 :]
        stored = [line for line in log if line["message"] in {"event applied", "event duplicate"}]
        times = [datetime.fromisoformat(line["timestamp"]) for line in stored]
        attempts = Counter[str]()
        for line in log:
            if "delivery_attempt" in line:
                attempts[line["event_id"]] = max(attempts[line["event_id"]], line["delivery_attempt"])
        figures = Figures(
            silence_s=max((after - before).total_seconds() for before, after in pairwise(times)),
            again=sum(count > 1 for count in attempts.values()),
            most_attempts=max(attempts.values()),
            duplicates=sum(line["message"] == "event duplicate" for line in stored),
            unconfirmed=len({line["event_id"] for line in log if line["message"] == "commit unconfirmed"}),
        )
        print(f"{name}: {figures}", flush=True)

    async def finish(self) -> History:
        """Stop the stream, wait until all is acknowledged, and read everything from the primary of this moment."""
        self._over = True
        await asyncio.gather(*self._producers)
        platform = self.primary.control.admin.with_database(self._platform)
        receiver = self.primary.control.admin.with_database(self._receiver)
        async with asyncio.timeout(PATIENCE_S):
            while True:
                sent = await asyncio.to_thread(look.sent, platform, self._subscription)
                snapshot = await asyncio.to_thread(look.snapshot, receiver, platform, self._subscription)
                if len(sent) >= len(self._tasks) and snapshot.acknowledged >= sent.keys():
                    break
                await asyncio.sleep(0.2)
        assert set(self._calls.values()) == {1}, "an attempt was called twice"
        self.receiver.send(signal.SIGTERM)
        assert await self.receiver.ended() == (0, "")
        return History(
            sent=sent,
            snapshots=[snapshot],
            told=[Told(line["message"], line["event_id"]) for line in self.receiver.log if "event_id" in line],
            ended=await asyncio.to_thread(look.ended, platform, self._credentials.queue_id),
            accepted=frozenset(self._tasks),
        )


def check(history: History) -> None:
    """Everything that was accepted, stored or acknowledged is there, exactly once."""
    assert violations(history) == {}
    told = {line.event_id for line in history.told if line.message in {"event applied", "event duplicate"}}
    assert told == history.final.inbox.keys()
