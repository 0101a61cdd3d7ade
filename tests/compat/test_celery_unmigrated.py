"""Today's worker takes over an installation of 0.5.0 before `receiver migrate`, with an account that cannot DELETE."""

import json

import pytest

from tests.compat.databases import query
from tests.compat.installation import Installation
from tests.compat.releases import FIRST_WITH_CELERY, PROGRAMS, TODAY
from tests.support.processes.waiting import wait_until

SHOP, CONTROL = PROGRAMS / "celery_shop.py", PROGRAMS / "celery_control.py"
# For each kind of task, the ends of the names of the rows that it leads to.
RUNS = {"plain": [""], "chain": ["", ", next"], "credit": ["", ", receipt", ", signal", ", next"]}
UNFINISHED = (
    "SELECT 1 FROM receiver_outbox LEFT JOIN receiver_task_views AS view USING (task_id) WHERE view.state IS NULL"
)


@pytest.fixture
def shop(tree_of, mysql, tmp_path):
    """Its `inbox` is the administrator's account. Its programs have the one that the release's manual gives them."""
    with Installation(tree_of(FIRST_WITH_CELERY), mysql, tmp_path) as shop:
        database = mysql.create_database("compat")
        shop.inbox = database.admin
        shop.environ |= {
            "ORBIT_RECEIVER_DSN": mysql.create_account(database, ["SELECT", "INSERT", "UPDATE"]).render(),
            "RECEIVER_HANDLER": "celery_control:app",
            "SHOP_BACKEND": str(tmp_path),
        }
        as_administrator(shop, "receiver", "init", "--subscribe")
        query(shop.inbox, "CREATE TABLE runs (name VARCHAR(128), value INT, ran_at DATETIME(6))")
        yield shop


def as_administrator(shop, *command):
    shop.tree.run(shop.environ | {"ORBIT_RECEIVER_DSN": shop.inbox.render()}, *command)


def send(shop, place):
    """Send a task of each kind, and return the names of the rows that they must lead to."""
    shop.run(SHOP, *(f"{kind}:{kind} {place}" for kind in RUNS))
    return [f"{kind} {place}{end}" for kind, ends in RUNS.items() for end in ends]


def runs_at_the_end(shop):
    wait_until(lambda: not query(shop.inbox, UNFINISHED), "the result of every task", deadline_s=60)
    return sorted(name for (name,) in query(shop.inbox, "SELECT name FROM runs"))


@pytest.mark.long
def test_tasks_run_before_the_migration_and_the_new_uses_work_after_it_without_a_restart(shop):
    expected = send(shop, "in Orbit")
    shop.run_until(len(RUNS), "receiver_outbox WHERE state = 'submitted'", "receiver", "consume")
    expected += send(shop, "in the outbox")

    shop.tree = TODAY  # Orbit's node and tables stay those of the release.
    with TODAY.start(shop.environ, "receiver", "work", "-n", "shop@compat") as worker:
        expected += send(shop, "of today")
        for use, outcome in json.loads(shop.run(CONTROL)).items():
            assert "receiver migrate" in outcome.get("error", ""), (use, outcome)
        assert runs_at_the_end(shop) == sorted(expected)

        as_administrator(shop, "receiver", "migrate")
        outcomes = json.loads(shop.run(CONTROL))
        assert all("value" in outcome for outcome in outcomes.values()), outcomes
        assert outcomes["ping"]["value"] == [{"shop@compat": {"ok": "pong"}}]
        assert runs_at_the_end(shop) == sorted([*expected, "large"])
        assert query(shop.inbox, "SELECT value FROM runs WHERE name = 'large'") == ((600_000,),)
        assert worker.poll() is None
