"""Releases with a delay, where only one side knows them."""

import asyncio
import json

import pytest

from orbit.sdk import OrbitClient
from receiver.core.restore.deliveries import discarded_in_orbit
from tests.compat.databases import new_database, query
from tests.compat.releases import PROGRAMS, RELEASES, TODAY, for_programs

LAST_WITHOUT_DELAYS = "52492b9"
WITHOUT_DELAYS = [name for name, one in RELEASES.items() if one.platform <= RELEASES[LAST_WITHOUT_DELAYS].platform]


@pytest.fixture
def platform(mysql):
    return new_database(mysql)


def install(tree, platform, folder):
    credentials = folder / "credentials.json"
    environ = {"ORBIT_MYSQL_DSN": platform.render(), "ORBIT_CREDENTIALS_FILE": str(credentials)}
    names = [f"--{name}=compat" for name in ("application", "namespace", "environment", "queue")]
    tree.run(environ, "orbit-admin", "migrate")
    tree.run(environ, "orbit-admin", "bootstrap", *names, "--event-access", f"--output={credentials}")
    return environ


def consume(node, environ, *subscription):
    with node.node(environ) as running:
        return json.loads(TODAY.run(running, PROGRAMS / "delay.py", *subscription))


@pytest.mark.long
def test_after_a_rollback_the_old_node_delivers_what_was_delayed(platform, tmp_path, tree_of):
    environ = install(TODAY, platform, tmp_path)
    delayed = consume(TODAY, environ)
    assert delayed["failures"] == [2]
    query(platform, "UPDATE deliveries SET lease_until = lease_until - INTERVAL 1 HOUR")

    assert consume(tree_of(LAST_WITHOUT_DELAYS), environ, delayed["subscription"])["seen"] == [2, 1]
    assert query(platform, "SELECT state, spent, phase FROM deliveries") == (("ACKED", 0, None),) * 2


@pytest.mark.parametrize("release", for_programs(WITHOUT_DELAYS), indirect=True)
def test_a_released_node_gets_the_release_without_its_delay(release, platform, tmp_path):
    done = consume(release, install(release, platform, tmp_path))

    assert (done["lost"], done["failures"] in {404, 405}) == (0, True)
    started, unstarted = query(platform, "SELECT state, attempts FROM deliveries ORDER BY delivery_no")
    assert started[1] == 1
    # It has got its attempt back. It may have been sent again, even as the consumer stopped.
    assert unstarted in {("PENDING", 0), ("LEASED", 1), ("ACKED", 1)}


@pytest.mark.parametrize(
    "release", for_programs(name for name in RELEASES if name not in WITHOUT_DELAYS), indirect=True
)
def test_a_released_node_that_knows_delays_keeps_them(release, platform, tmp_path):
    assert consume(release, install(release, platform, tmp_path))["failures"] == [2]


@pytest.mark.long
def test_discards_are_found_on_a_node_that_cannot_list_by_id(platform, tmp_path, tree_of):
    release = tree_of("88e6cd44")
    environ = install(release, platform, tmp_path)
    subscription_id = consume(release, environ)["subscription"]
    query(platform, "UPDATE deliveries SET state = 'DISCARDED'")
    (wanted,), _ = query(platform, "SELECT delivery_id FROM deliveries")

    async def ask(running):
        async with OrbitClient.from_environment(running) as client:
            return await discarded_in_orbit(client, subscription_id, [wanted, "0" * 32])

    with release.node(environ) as running:
        assert asyncio.run(ask(running)) == {wanted}
