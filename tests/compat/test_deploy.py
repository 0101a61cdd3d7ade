"""The order of an upgrade is: migrate, then Orbit's nodes, then the rest. It loses nothing, and no other is allowed."""

import tomllib
from collections import Counter

import pytest

from orbit.protocol.version import VERSION
from receiver.core.records.migrate import STEPS
from tests.compat.bookings import Bookings
from tests.compat.databases import query
from tests.compat.fleet import ROLES, SIDES, Fleet
from tests.compat.releases import FIRST_WITH_REOPENING, NEWEST, RELEASES, TODAY
from tests.support.processes.waiting import wait_until

RECEIVERS = (("receiver", "consume"), ("receiver", "work", "shop:app"))
LAST_WITH_EARLIER_TABLES = [name for name, stores in RELEASES.items() if stores.receiver < STEPS[-1].version][-1]


def crash_each(fleet, side):
    for role in ROLES:
        fleet.crash(role, side)


def close_and_reopen(fleet, closing, reopening):
    """Each of the two is the version of the commands, and the side of their node."""
    fleet.tree, node = closing
    fleet.use_node(node)
    for side in SIDES:
        fleet.kill("receiver", side)
    fleet.arrive(f"waiting {len(fleet.tasks)}")
    fleet.run("orbit", "sub", "close", fleet.subscription, "--yes")

    fleet.tree, node = reopening
    fleet.use_node(node)
    closed = fleet.subscription
    assert fleet.show("orbit", "sub", "show", closed)["closed"]
    fleet.arrive(f"missed {len(fleet.tasks)}")
    fleet.subscribe()
    assert fleet.subscription == closed
    for side in SIDES:
        fleet.start("receiver", side)
    fleet.run("receiver", "replay", "--gap")


def decide(fleet, operator, *, alone, stopped):
    """One version discards two results and takes one back. Only a receiver of the other version runs then."""
    given_up, taken_back = names = [f"{what} on {stopped}" for what in ("given up", "taken back")]
    for name in names:
        fleet.arrive(name, handler="fails")
    wait_until(lambda: all(map(fleet.entry, names)), "the refusals", deadline_s=90)
    for name in names:
        fleet.press("discard", name, tree=operator)
    for side in SIDES:
        fleet.kill("receiver", side)
    fleet.fix()
    fleet.start("receiver", alone)
    fleet.press("retry", taken_back, tree=operator)
    wait_until(lambda: taken_back in fleet.rows(), "the requested retry", deadline_s=90)
    assert fleet.versions()[fleet.tasks[taken_back]] != operator.root.name
    fleet.start("receiver", stopped)
    fleet.end_leases()
    return fleet.tasks[given_up]


@pytest.mark.long
def test_a_rolling_deploy_under_kills_leaves_each_result_once(release, mysql, tmp_path):
    with Fleet(release, mysql, tmp_path) as fleet:
        fleet.begin()
        crash_each(fleet, "a")

        TODAY.run(fleet.environ, "orbit-admin", "migrate")
        fleet.accounts.migrate(fleet.environ)
        crash_each(fleet, "b")

        fleet.deploy("node", "a", TODAY)
        crash_each(fleet, "a")
        fleet.crash("node", "b")
        close_and_reopen(fleet, (release, "b"), (release, "a"))
        close_and_reopen(fleet, (release, "a"), (release, "b"))
        fleet.deploy("node", "b", TODAY)

        for role in ("worker", "receiver"):
            fleet.deploy(role, "a", TODAY)
        for tree, side in ((TODAY, "a"), (release, "b")):
            fleet.wait_for_traffic(tree)
            crash_each(fleet, side)
        given_up = {decide(fleet, release, alone="a", stopped="b"), decide(fleet, TODAY, alone="b", stopped="a")}
        close_and_reopen(fleet, (release, "a"), (TODAY, "b"))

        for role in ("worker", "receiver"):
            fleet.deploy(role, "b", TODAY)
        crash_each(fleet, "b")
        fleet.finish()

        ended = {task for (task,) in query(fleet.platform, "SELECT task_id FROM tasks WHERE state <> 'NEEDS_REVIEW'")}
        stored = Counter(task for (task,) in query(fleet.inbox, "SELECT task_id FROM bookings"))
        assert stored == dict.fromkeys(ended - given_up, 1)
        fleet.run("receiver", "verify", "--platform")


def test_the_releases_receiver_carries_out_the_retries_that_todays_code_requests(release, mysql, tmp_path):
    """One result is discarded, and a replay has refused the other. So only the requests can bring them back."""
    with Bookings(release, mysql, tmp_path) as shop:
        shop.arrive("replayed", handler="fails")
        shop.subscribe()
        shop.arrive("discarded", handler="fails")
        shop.consume_until(lambda: shop.entry("discarded"), "the refusal")
        shop.upgrade()
        assert TODAY.attempt(shop.environ, "receiver", "replay", "--task", shop.tasks["replayed"])[0] == 1
        shop.press("discard", "discarded")
        shop.fix()
        for name in shop.tasks:
            shop.press("retry", name)
        requests = "SELECT COUNT(*) FROM receiver_retries WHERE pending"
        assert query(shop.inbox, requests) == ((2,),)

        shop.tree = release
        shop.consume_until(lambda: query(shop.inbox, requests) == ((0,),), "the end of the requests")

        assert shop.rows() == {"replayed": 1, "discarded": 1}
        assert query(shop.inbox, "SELECT DISTINCT version FROM bookings") == ((release.root.name,),)


def assert_refused(shop, command, *advice):
    code, output = TODAY.attempt(shop.environ, *command)
    assert (code, [part for part in advice if part not in output]) == (1, []), output


@pytest.mark.parametrize("release", [NEWEST, pytest.param(FIRST_WITH_REOPENING, marks=pytest.mark.long)], indirect=True)
def test_todays_programs_refuse_an_earlier_node(release, mysql, tmp_path):
    version = tomllib.loads((release.root / "pyproject.toml").read_text())["project"]["version"]
    with Bookings(release, mysql, tmp_path) as shop:
        shop.subscribe()
        shop.arrive("waiting")
        shop.accounts.migrate(shop.environ)
        del shop.environ["RECEIVER_HANDLER"]
        for command in (*RECEIVERS, ("orbit", "worker", "shop:runner")):
            assert_refused(shop, command, version, VERSION, "orbit-admin migrate")
        assert query(shop.platform, "SELECT state, attempts FROM deliveries") == (("PENDING", 0),)


@pytest.mark.parametrize("release", [LAST_WITH_EARLIER_TABLES], indirect=True)
def test_todays_programs_refuse_unmigrated_tables(release, mysql, tmp_path):
    stores = RELEASES[release.root.name]
    with Bookings(release, mysql, tmp_path) as shop:
        shop.subscribe()
        assert_refused(shop, ("orbit", "serve", "--listen=127.0.0.1:0"), stores.platform, "orbit-admin migrate")
        shop.upgrade_orbit()
        del shop.environ["RECEIVER_HANDLER"]
        for command in RECEIVERS:
            assert_refused(shop, command, f"version {stores.receiver}", "receiver migrate")
