"""The deploy from the last release without `receiver_bodies`: before the migration, and with old workers after it."""

import pytest

from tests.compat.databases import query
from tests.compat.installation import Installation
from tests.compat.releases import FIRST_WITH_CELERY, PROGRAMS, TODAY

SHOP = PROGRAMS / "celery_shop.py"
SEND_LARGE = "import celery_shop; celery_shop.watched.apply_async(['large'], headers={'file': 'x' * 600_000})"

pytestmark = pytest.mark.parametrize("release", [FIRST_WITH_CELERY], indirect=True)


@pytest.mark.long
def test_each_task_runs_once_and_only_todays_code_takes_a_large_one(release, mysql, tmp_path):
    with Installation(release, mysql, tmp_path) as shop:
        shop.environ |= {"RECEIVER_HANDLER": "celery_shop:app", "SHOP_BACKEND": str(tmp_path)}
        shop.run("receiver", "init", "--subscribe")
        query(shop.inbox, "CREATE TABLE runs (name VARCHAR(128), value INT, ran_at DATETIME(6))")
        shop.upgrade()
        shop.run(SHOP, "watched:before")
        shop.run_until(1, "runs", "receiver", "work")
        shop.run("receiver", "status")
        assert "receiver_bodies" in shop.run("receiver", "doctor")
        shop.run("receiver", "migrate")
        shop.run("-c", SEND_LARGE)

        shop.tree = release
        for command in ("migrate", "doctor"):
            shop.run("receiver", command)
        shop.run(SHOP, "watched:old")
        shop.run_until(2, "runs", "receiver", "work")
        large = "tasks WHERE handler = 'celery.large'"
        assert query(shop.platform, f"SELECT state, attempt_count FROM {large}") == (("WAITING", 0),)

        # An old receiver gets the result first, and must leave it to one that calls its function.
        shop.tree = TODAY
        worker = ("orbit", "worker", "celery_shop:runner")
        shop.run_until(1, f"{large} AND state = 'SUCCEEDED'", *worker, dsn=shop.platform)
        shop.tree = release
        shop.run_until(1, "receiver_quarantine", "receiver", "consume")
        shop.tree = TODAY
        shop.run_until(3, "runs", "receiver", "work")
        assert query(shop.inbox, "SELECT name FROM runs ORDER BY name") == (("before",), ("large",), ("old",))
        shop.run("receiver", "status")
