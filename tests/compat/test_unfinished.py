"""What a release has left for an operator to finish, and the keys that it has kept, still count after the upgrade."""

import pytest

from tests.compat.bookings import Bookings
from tests.compat.databases import query
from tests.compat.releases import FIRST_WITH_KEPT_KEYS, FIRST_WITH_REBUILDS, FIRST_WITH_REPORTS, TODAY, for_data

REBUILD = ("receiver", "reprocess", "--run=again", "--handler=shop:books", "--rebuild=bookings")


def advice(shop):
    code, output = TODAY.attempt(shop.environ, "receiver", "status")
    assert code == 1, output
    return output


@pytest.mark.parametrize("release", for_data(FIRST_WITH_REPORTS), indirect=True)
def test_results_that_the_handler_has_not_had_are_reported_and_fetched(release, mysql, tmp_path):
    with Bookings(release, mysql, tmp_path) as shop:
        shop.arrive("earlier")
        handler = shop.environ.pop("RECEIVER_HANDLER")
        shop.subscribe()
        shop.arrive("unhandled")
        shop.run_until(1, "receiver_inbox", "receiver", "consume")
        shop.environ["RECEIVER_HANDLER"] = handler
        shop.arrive("handled")
        shop.consume_until(shop.rows, "the first row")
        shop.upgrade()

        for option in ("--unhandled", "--earlier"):
            assert f"receiver replay {option}" in advice(shop)
            shop.run("receiver", "replay", option)
        assert shop.rows() == dict.fromkeys(shop.tasks, 1)
        shop.run("receiver", "status")


@pytest.mark.parametrize("release", for_data(FIRST_WITH_REBUILDS), indirect=True)
def test_an_unfinished_rebuild_goes_on(release, mysql, tmp_path):
    with Bookings(release, mysql, tmp_path) as shop:
        shop.subscribe()
        # One by one, because a rebuild follows the order in which the results were stored.
        for count, name in enumerate(("first", "second", "last"), 1):
            shop.arrive(name)
            shop.run_until(count, "bookings", "receiver", "consume")
        shop.environ |= {"ORBIT_RECEIVER_DSN": shop.inbox.render(), "RECEIVER_BATCH_SIZE": "1"}
        shop.spoil("last")
        code, output = release.attempt(shop.environ, *REBUILD)
        assert (code, shop.rows()) == (1, {"first": 1, "second": 1}), output
        shop.upgrade()

        assert "--rebuild bookings" in advice(shop)
        shop.fix()
        shop.run(*REBUILD)
        assert shop.rows() == dict.fromkeys(shop.tasks, 1)
        assert query(shop.inbox, f"SELECT COUNT(*) FROM bookings WHERE version = '{release.root.name}'") == ((2,),)
        shop.run("receiver", "status")


@pytest.mark.parametrize("release", for_data(FIRST_WITH_KEPT_KEYS), indirect=True)
def test_the_key_of_a_removed_task_stays_taken(release, mysql, tmp_path):
    with Bookings(release, mysql, tmp_path) as shop:
        shop.arrive("removed")
        query(shop.platform, "UPDATE queues SET retention_days = 1")
        query(shop.platform, "UPDATE tasks SET updated_at = '2020-01-01'")
        shop.run("orbit-admin", "prune")
        assert not query(shop.platform, "SELECT 1 FROM tasks")
        shop.upgrade()

        code, output = TODAY.attempt(shop.environ, "orbit", "task", "submit", "nobody", "--payload=1", "--key=removed")
        assert (code, "TASK_REMOVED" in output) == (1, True), output
