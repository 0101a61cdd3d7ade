"""Releases with a delay, where only one side knows them."""

import json

import pytest

from orbit.sandbox import PLATFORM_PRIVILEGES
from tests.compat.databases import query
from tests.compat.releases import PROGRAMS, TODAY, extract

LAST_WITHOUT_DELAYS = "52492b9"


@pytest.fixture
def platform(mysql):
    return mysql.create_account(mysql.create_database("compat"), PLATFORM_PRIVILEGES)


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


def test_after_a_rollback_the_old_node_delivers_what_was_delayed(platform, tmp_path, tmp_path_factory):
    old = extract(LAST_WITHOUT_DELAYS, tmp_path_factory.mktemp(LAST_WITHOUT_DELAYS))
    environ = install(TODAY, platform, tmp_path)
    delayed = consume(TODAY, environ)
    assert delayed["failures"] == [2]
    query(platform, "UPDATE deliveries SET lease_until = lease_until - INTERVAL 1 HOUR")

    assert consume(old, environ, delayed["subscription"])["seen"] == [2, 1]
    assert query(platform, "SELECT state, spent, phase FROM deliveries") == (("ACKED", 0, None),) * 2


def test_a_released_node_gets_the_release_without_its_delay(release, platform, tmp_path):
    done = consume(release, install(release, platform, tmp_path))

    assert (done["lost"], done["failures"] in {404, 405}) == (0, True)
    started, unstarted = query(platform, "SELECT state, attempts FROM deliveries ORDER BY delivery_no")
    assert started[1] == 1
    # It has got its attempt back. It may have been sent again, even as the consumer stopped.
    assert unstarted in {("PENDING", 0), ("LEASED", 1), ("ACKED", 1)}
