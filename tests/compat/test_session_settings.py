"""The session settings in a DSN, on a server that is lax and at +08:00."""

import re
from uuid import uuid4

import pytest

from orbit.sandbox import mysql_server
from tests.compat.databases import query
from tests.compat.installation import Installation
from tests.compat.releases import TODAY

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


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    with mysql_server(own=True) as server:
        query(server.admin, "SET GLOBAL time_zone = '+08:00', GLOBAL sql_mode = ''")
        with Installation(TODAY, server, tmp_path_factory.mktemp("shop")) as site:
            yield Shop(site)


@pytest.mark.long
@pytest.mark.parametrize(
    ("options", "session"),
    [
        (f"?sql_mode={STRICT}&time_zone=%2B00:00", (0, STRICT)),
        (f"?sql_mode={STRICT}&time_zone=DEFAULT", (8, STRICT)),
        (INIT_COMMAND, (8, STRICT)),
        (f"{INIT_COMMAND}&time_zone=%2B00:00", (0, STRICT)),
    ],
)
def test_options_mean_what_they_meant(shop, release, options, session):
    assert shop.session(release, options) == shop.session(TODAY, options) == session
