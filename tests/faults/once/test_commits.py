"""The COMMIT of `once` fails in a real worker. Only Django's connection passes the proxy."""
# ruff: noqa: F811 - the fixture `site` is imported

import asyncio
from contextlib import asynccontextmanager
from uuid import uuid4

import pytest

from tests.support.django_once.site import DRIVER, WAIT_S, rows_of_import, said, site  # noqa: F401
from tests.support.processes.waiting import eventually, until
from toxiproxy import CutBeforeCommit, DelayCommitOk, DropCommitOk, End, HoldCommit, MySQLProxy, ReplaceCommitOk

pytestmark = [pytest.mark.long, pytest.mark.mysqlclient]

NO_ANSWER = "got no answer to its COMMIT"
READ_TIMEOUT_S = 3
INSERTING = "SELECT ID FROM information_schema.PROCESSLIST WHERE INFO LIKE 'INSERT INTO %receiver_receipts%'"


@pytest.fixture(scope="module")
async def proxy(site):
    async with MySQLProxy(*site.dsn.hosts[0]) as started:
        yield started


@pytest.fixture(scope="module")
async def worker(site, proxy):
    through = site.dsn.with_host("127.0.0.1", proxy.port).render()
    async with site.working("-c", "1", SITE_DATABASE=through, SITE_READ_TIMEOUT=str(READ_TIMEOUT_S)) as process:
        module = {"PyMySQL": "pymysql", "mysqlclient": "MySQLdb"}[DRIVER["SITE_DRIVER"]]
        await site.send(f"assert connection.Database.__name__ == {module!r}")
        yield process


@pytest.fixture
def in_doubt(site, proxy, worker):
    """A fault hits the second of three steps. The block runs when `once` has noticed, and then the rows are checked."""

    @asynccontextmanager
    async def cause(fault, *, calls):
        name, before = uuid4().hex, said(worker, NO_ANSWER)
        async with site.succeeding():
            with site.points.holding(f"{name}.1"):
                await site.send(f"celery_steps.apply_async(({name!r}, 3), task_id={name!r})")
                await site.points.reached(f"{name}.1")
                armed = proxy.arm(fault)
            await armed.wait(WAIT_S)
            await until(lambda: said(worker, NO_ANSWER) > before)
            yield
        assert await site.rows(name) == rows_of_import(3)
        assert site.points.calls(name) == [0, *[1] * calls, 2]
        assert len(site.points.workers_at(f"{name}.1.committed")) == 1
        attempts = "SELECT COUNT(DISTINCT attempt_id) FROM receiver_receipts WHERE celery_id = %s"
        assert await site.column(attempts, name) == [1]

    return cause


@pytest.mark.medium
@pytest.mark.parametrize(
    ("fault", "calls"),
    [
        pytest.param(CutBeforeCommit(End.RST), 2, id="commit_lost"),
        pytest.param(DropCommitOk(End.FIN), 1, id="ok_lost"),
        pytest.param(DropCommitOk(End.RST, keep_bytes=5), 1, id="ok_torn"),
        pytest.param(ReplaceCommitOk(1180), 1, id="error_for_ok"),
        pytest.param(ReplaceCommitOk(1213), 1, id="deadlock_for_ok"),
        pytest.param(DelayCommitOk(2 * READ_TIMEOUT_S), 1, id="ok_late"),
    ],
)
async def test_an_unconfirmed_commit_writes_its_rows_and_runs_its_callbacks_once(in_doubt, fault, calls):
    async with in_doubt(fault, calls=calls):
        pass


async def test_the_next_insert_waits_for_a_commit_that_is_still_under_way(in_doubt, site):
    release = asyncio.Event()
    async with in_doubt(HoldCommit(release), calls=1):
        await eventually(lambda: site.column(INSERTING))
        release.set()


async def test_a_commit_that_never_arrives_has_its_session_ended(in_doubt, worker):
    before = said(worker, "ending MySQL session")
    async with in_doubt(CutBeforeCommit(End.SILENCE), calls=2):
        await until(lambda: said(worker, "ending MySQL session") > before)


async def test_a_soft_time_limit_that_ends_during_a_commit_reaches_its_task(site, proxy, worker):
    name, armed = uuid4().hex, proxy.arm(DelayCommitOk(2))
    async with site.succeeding():
        await site.send(f"limited.delay({name!r})")
        await armed.wait(WAIT_S)
    assert await site.rows(name) == rows_of_import(1)
