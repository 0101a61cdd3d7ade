"""The session settings in a DSN, on a server that is lax and at +08:00. docs/upgrades.md gives advice about them."""

import re
from uuid import uuid4

import pytest

from orbit.sandbox import mysql_server
from tests.compat.databases import query
from tests.compat.installation import Installation
from tests.compat.releases import FIRST_WITH_SETTINGS, FIRST_WITH_WEBHOOKS, TODAY, since

STRICT = "STRICT_TRANS_TABLES"
INIT_COMMAND = f"?init_command=SET sql_mode={STRICT}"


class Shop:
    """Runs `receiver consume` with the handler of programs/settings_shop.py."""

    def __init__(self, site):
        self._site = site
        subscription = re.search(r"subscription_id=(\w+)", site.run("receiver", "init", "--subscribe"))[1]
        site.environ |= {"ORBIT_SUBSCRIPTION_ID": subscription, "RECEIVER_HANDLER": "settings_shop:on_result"}
        query(site.inbox, "CREATE TABLE sessions (task_key TEXT, hours INT, mode TEXT)")

    def session(self, tree, options):
        """Return by how many hours a handler's NOW() is ahead of UTC, and its `sql_mode`."""
        site, key = self._site, uuid4().hex
        task = TODAY.run(site.environ, "orbit", "task", "submit", "nobody", "--payload=1", f"--key={key}")
        TODAY.run(site.environ, "orbit", "task", "cancel", re.search(r"task_id=(\w+)", task)[1])
        site.tree, site.environ["ORBIT_RECEIVER_DSN"] = tree, site.inbox.render() + options
        rows = f"sessions WHERE task_key = '{key}'"
        site.run_until(1, rows, "receiver", "consume")
        [session] = query(site.inbox, f"SELECT hours, mode FROM {rows}")
        return session

    def start_fails(self, tree, options):
        environ = self._site.environ | {"ORBIT_RECEIVER_DSN": self._site.inbox.render() + options}
        with tree.start(environ, "receiver", "consume") as receiver:
            return receiver.wait(60) != 0


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    with mysql_server(own=True) as server:
        query(server.admin, "SET GLOBAL time_zone = '+08:00', GLOBAL sql_mode = ''")
        with Installation(TODAY, server, tmp_path_factory.mktemp("shop")) as site:
            yield Shop(site)


def test_the_advised_options_leave_now_unmoved(shop):
    page = (TODAY.root / "docs/upgrades.md").read_text()
    advised = re.findall(r"`mysql://[^`?]*(\?[^`]*)`", page.partition("### Session settings in the DSN")[2])
    assert [shop.session(TODAY, options) for options in advised] == [(0, STRICT)] * 2


@pytest.mark.long
@pytest.mark.parametrize("name", since(FIRST_WITH_SETTINGS))
@pytest.mark.parametrize(
    ("options", "session"),
    [
        ("", (0, "")),
        (f"?sql_mode={STRICT}", (0, STRICT)),
        (INIT_COMMAND, (8, STRICT)),
        (f"{INIT_COMMAND}&time_zone=%2B00:00", (0, STRICT)),
    ],
)
def test_options_mean_what_they_meant(shop, tree_of, name, options, session):
    assert shop.session(tree_of(name), options) == shop.session(TODAY, options) == session


@pytest.mark.long
def test_the_way_back_is_to_remove_the_options(shop, tree_of):
    earlier = tree_of(FIRST_WITH_WEBHOOKS)
    assert shop.start_fails(earlier, f"?sql_mode={STRICT}")
    assert shop.start_fails(earlier, INIT_COMMAND)
    assert shop.session(earlier, "") == (0, "")
    assert shop.session(earlier, "?time_zone=DEFAULT") == (8, "")
