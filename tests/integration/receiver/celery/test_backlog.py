"""A backlog of `exactly_once` tasks with real workers: it stays in its queue, and survives the change to `once`."""

import signal
from contextlib import asynccontextmanager

import pytest

from tests.support.database.admin import sql
from tests.support.django_celery.site import PACKAGE, site  # noqa: F401 - a fixture
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.process import message

pytestmark = pytest.mark.long

SLOTS = 2
UNDER_WAY = 6 * SLOTS
"""More slow tasks than a worker takes out of the queue at a time."""
SEND = {"celery": "credit.delay(word, seconds)", "app": "app_credit.submit((word, seconds))"}
CHAIN = {
    "celery": "(step.si('first') | step.si('second')).delay()",
    "app": "app_step.submit('first', key='first'); app_step.submit('second', after=['first'])",
}


class Ledger:
    def __init__(self, project):
        self.site = project

    async def run(self, source):
        await self.site.run(
            f"from {PACKAGE}.ledger import *\nfrom django.db.transaction import atomic\nwith atomic():\n {source}"
        )

    async def send(self, kind, words, seconds=0):
        await self.run(f"seconds = {seconds}\n for word in {words!r}: {SEND[kind]}")

    async def queue(self, action, name):
        await self.site.manage("orbit", "queue", action, "-Q", name)

    async def words(self):
        return [word for (word,) in await sql(self.site.dsn, "SELECT word FROM ledger ORDER BY number")]

    async def until(self, condition):
        return await eventually(self.words, condition, within_s=90)

    async def count(self, rows):
        return (await sql(self.site.dsn, f"SELECT COUNT(*) FROM {rows}"))[0][0]

    @asynccontextmanager
    async def working(self, *options):
        async with self.site.process("receiver", "work", "--concurrency", str(SLOTS), *options) as worker:
            await worker.logged(message("working"), within_s=60)
            yield worker


@pytest.fixture
async def ledger(site):  # noqa: F811
    site.settings = {"CELERY_RESULT_BACKEND": "receiver.celery:Backend", "CELERY_IMPORTS": [f"{PACKAGE}.ledger"]}
    await site.install()
    await sql(site.dsn, "CREATE TABLE ledger (number SERIAL PRIMARY KEY, word TEXT, uses_once BOOL)")
    return Ledger(site)


def numbered(prefix, count):
    return [f"{prefix}-{number}" for number in range(count)]


@pytest.mark.parametrize(
    "kind", [pytest.param(kind, marks=pytest.mark.medium if kind == "celery" else ()) for kind in SEND]
)
async def test_a_chain_in_another_queue_overtakes_a_backlog(ledger, kind):
    await ledger.send(kind, numbered("slow", 300), 0.3)
    async with ledger.working():
        await ledger.until(lambda words: len(words) > UNDER_WAY)
        await ledger.run(CHAIN[kind])
        before = len(await ledger.words())
        words = await ledger.until(lambda words: "second" in words or len(words) > before + 3 * UNDER_WAY)
        assert "second" in words, words[before:]
        assert await ledger.count("orbit_tasks WHERE state = 'WAITING'")
    assert not await ledger.count("orbit_tasks WHERE attempt_count > 1")


@pytest.mark.parametrize("kind", SEND)
async def test_a_rolling_deploy_changes_over_to_once_and_writes_each_row_once(ledger, kind):
    words = numbered("slow", 40)
    await ledger.send(kind, words, 0.3)
    async with ledger.working() as old:
        await ledger.until(bool)
        await ledger.queue("pause", "credits")
        await ledger.send(kind, ["dying", "from-old-sender"])
        ledger.site.settings["USES_ONCE"] = True
        async with ledger.working("--processes"):
            await ledger.send(kind, ["from-new-sender"])
            old.send(signal.SIGTERM)
            assert (await old.ended())[0] == 0
            assert not await ledger.count("ledger WHERE uses_once")
            await ledger.queue("resume", "credits")
            words += ["dying", "from-old-sender", "from-new-sender"]
            await ledger.until(lambda found: set(found) == set(words))
            for unfinished in ("orbit_tasks WHERE state <> 'SUCCEEDED'", "orbit_deliveries WHERE state <> 'ACKED'"):
                await eventually(lambda rows=unfinished: ledger.count(rows), lambda count: not count, within_s=60)
    assert sorted(await ledger.words()) == sorted(words)
    assert await ledger.count("ledger WHERE NOT uses_once")
    assert await ledger.count("orbit_tasks WHERE attempt_count > 1") == 1, "one child has died after its COMMIT"
