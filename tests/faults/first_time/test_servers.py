"""The guide's code gets each message three times from real servers, while processes die and COMMITs get lost."""
# ruff: noqa: F811 - the fixtures are imported

import asyncio
import random
from collections import Counter

import pytest

from tests.support.database.admin import sql
from tests.support.payments.project import empty_project, project  # noqa: F401
from tests.support.payments.servers import RUN_S, SERVERS
from toxiproxy import CutBeforeCommit, DropCommitOk, End, MySQLProxy, Point

pytestmark = [pytest.mark.long, pytest.mark.timeout(RUN_S + 300)]

MESSAGES, COPIES = 200, 3
KILLS_AT_EACH_POINT = 3
LOSSES_OF_EACH_KIND = 6
COMMITS_PER_LOSS = 8
"""So the losses are over after about half of the messages."""


def deliveries_of(references):
    """The copies of every second message follow each other, so they arrive at once. The others are scattered."""
    groups = [[reference] * COPIES for reference in references[::2]]
    groups += [[reference] for reference in references[1::2]] * COPIES
    random.Random(1).shuffle(groups)
    return [reference for group in groups for reference in group]


def had_new_row(proxy, fired):
    """A duplicate's transaction ends with an INSERT that has failed."""
    answers = proxy.journal.at(Point.REPLY, Point.ERROR, connection=fired.connection)
    return [entry for entry in answers if entry.command == "INSERT"][-1].point is Point.REPLY


async def lose_commits(proxy):
    """The proxy passes over a duplicate's COMMIT, because no OK of MySQL has shown it an open transaction."""
    for number in range(LOSSES_OF_EACH_KIND):
        for kind in (CutBeforeCommit, DropCommitOk):
            fired = await proxy.arm(kind(End.RST if number % 2 else End.FIN, nth=COMMITS_PER_LOSS)).wait(RUN_S)
            assert had_new_row(proxy, fired)


async def lock_waits(project):
    [(_, waits)] = await sql(project.dsn, "SHOW GLOBAL STATUS LIKE 'Innodb_row_lock_waits'")
    return int(waits)


def victims_among(deliveries):
    """Spread the kills evenly. So the last one comes after the losses, and no other fault can keep it from firing."""
    arrivals = list(dict.fromkeys(deliveries))
    kills = 2 * KILLS_AT_EACH_POINT
    distance = len(arrivals) // (kills + 1)
    return arrivals[distance::distance][:kills]


async def deliver_with_faults(project, server, driver, isolation, references):
    """Return when every delivery is acknowledged, and assert that each fault has occurred."""
    deliveries = deliveries_of(references)
    victims = victims_among(deliveries)
    kills = list(zip(["before_commit", "after_commit"] * KILLS_AT_EACH_POINT, victims, strict=True))
    for point, reference in kills:
        project.arm_kill(point, reference)
    async with MySQLProxy(*project.dsn.hosts[0]) as proxy, asyncio.TaskGroup() as group:
        project.connect(driver, isolation, proxy=proxy)
        losing = group.create_task(lose_commits(proxy))
        await SERVERS[server](project, deliveries)
        assert losing.done(), "the deliveries have ended before the faults"
    fired = Counter(point for point, _ in project.kills())
    assert fired["before_commit"] == KILLS_AT_EACH_POINT
    assert fired["after_commit"] > 0  # a lost OK can keep a process from reaching this point
    assert {tuple(used) for used in project.kills().values()} == {(driver, isolation.replace(" ", "-"))}
    print(f"kills: {dict(fired)}; lost COMMITs and lost OKs: {LOSSES_OF_EACH_KIND} each")


@pytest.mark.parametrize(
    ("server", "driver", "isolation"),
    [
        ("gunicorn", "mysqldb", "READ COMMITTED"),
        ("gunicorn", "pymysql", "REPEATABLE READ"),
        ("uvicorn", "aiomysql", "READ COMMITTED"),
        ("uvicorn", "aiomysql", "REPEATABLE READ"),
        ("rabbitmq", "mysqldb", "REPEATABLE READ"),
        ("redis", "pymysql", "READ COMMITTED"),
    ],
)
async def test_each_message_has_one_row(project, server, driver, isolation):
    references = [f"payment-{number}" for number in range(MESSAGES)]
    waits_before = await lock_waits(project)
    await deliver_with_faults(project, server, driver, isolation, references)

    payments, waits = await project.payments(), await lock_waits(project) - waits_before
    print(f"{payments.total()} rows for {len(payments)} messages; a copy waited for another {waits} times")
    assert payments == Counter(references)
    assert waits > 0


@pytest.mark.parametrize(
    ("server", "driver"),
    [("gunicorn", "pymysql"), ("uvicorn", "aiomysql"), ("rabbitmq", "pymysql"), ("redis", "pymysql")],
)
async def test_without_first_time_copies_and_faults_double_rows(project, server, driver):
    references = [f"payment-{number}" for number in range(MESSAGES // 2)]
    project.remove_first_time()
    await deliver_with_faults(project, server, driver, "READ COMMITTED", references)

    payments = await project.payments()
    print(f"{payments.total()} rows for {len(payments)} messages")
    assert all(payments[reference] >= COPIES for reference in references)
    assert payments.total() >= COPIES * len(references) + LOSSES_OF_EACH_KIND  # each lost OK adds another
