"""The backups and restores of docs/separate.md, run as printed, with real dumps and the page's own accounts."""

import re
import sys
import textwrap
from collections import Counter
from contextlib import ExitStack
from itertools import count

import pytest

from orbit.sandbox.mysql.server import admin_cursor
from tests.integration.docs.host import Host
from tests.support.contract.pages import Page
from tests.support.database.binlog import reset_statement
from tests.support.database.local import local_server
from tests.support.processes.waiting import wait_until

pytestmark = [
    pytest.mark.long,
    pytest.mark.timeout(900),
    pytest.mark.skipif(sys.platform != "linux", reason="the page is for Debian"),
]

SHOP = """
from receiver import App

app = App()


def note(tx, step, order):
    tx.execute("INSERT INTO steps VALUES (:step, :order)", {"step": step, "order": order})


@app.task("shop.create", exactly_once=True)
def create(tx, order: str):
    note(tx, "create", order)
    tx.execute(charge.statement(order))


@app.task("shop.charge", idempotent=True, max_attempts=5)
def charge(order: str) -> str:
    return order


@charge.on_success
def paid(tx, event, order):
    note(tx, "paid", order)
    tx.execute(ship.statement(order))


@app.task("shop.ship", exactly_once=True)
def ship(tx, order: str):
    note(tx, "ship", order)
    tx.execute("DELETE FROM orders WHERE order_key = :order", {"order": order})
"""
STEPS = ("create", "paid", "ship")
VARIABLES = """
export PATH=/opt/result-inbox/bin:$PATH $(cat /etc/result-inbox/receiver.env)
export ORBIT_RECEIVER_DSN_FILE=/etc/result-inbox/receiver.dsn
receiver() { ORBIT_CREDENTIALS_FILE=/etc/result-inbox/orbit.credentials.json command receiver "$@"; }
orbit() { ORBIT_CREDENTIALS_FILE=/etc/result-inbox/operator.credentials.json command orbit "$@"; }
"""


def blocks(page, heading, language="sh"):
    """The blocks of code from a heading to the next one of its level."""
    section = Page(page).text.split(f"\n{heading}\n", 1)[1].split(f"\n{heading.split()[0]} ", 1)[0]
    found = re.findall(rf"^ *```{language}\n(.*?)^ *```$", section, re.DOTALL | re.MULTILINE)
    return [textwrap.dedent(one) for one in found]


class Shop:
    """The installation of the page, with an app in which each order takes three steps."""

    def __init__(self, host, server):
        self._host, self._server = host, server
        self.orders = []
        self._numbers = count()

    def run(self, commands):
        return self._host.run(VARIABLES + commands)

    def rows(self, statement):
        with admin_cursor(self._server.admin) as cursor:
            cursor.execute(statement)
            return list(cursor.fetchall())

    def order(self, number):
        """Commit orders with their first tasks, and wait until Orbit has these."""
        orders = [f"order-{next(self._numbers)}" for _ in range(number)]
        self.orders += orders
        self.run(f"""PYTHONPATH=/opt/shop python - <<END
import pathlib, shop, sqlalchemy
dsn = pathlib.Path("$ORBIT_RECEIVER_DSN_FILE").read_text().strip()
with sqlalchemy.create_engine(dsn.replace("mysql:", "mysql+pymysql:")).begin() as connection:
    for order in {orders}:
        connection.execute(shop.create.statement(order, key=order))
END""")
        self._until_none("SELECT 1 FROM results.receiver_outbox WHERE state = 'waiting'")
        return orders

    def assert_each_step_once(self):
        self._until_none(
            "SELECT 1 FROM results.receiver_outbox WHERE state = 'waiting'"
            " UNION SELECT 1 FROM orbit.tasks WHERE state <> 'SUCCEEDED'"
            " UNION SELECT 1 FROM orbit.deliveries WHERE state <> 'ACKED'"
        )
        found = Counter(self.rows("SELECT step, order_key FROM results.steps"))
        assert found == {(step, order): 1 for step in STEPS for order in self.orders}

    def _until_none(self, query):
        wait_until(lambda: not self.rows(query), f"no rows from {query}", deadline_s=120)


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    with ExitStack() as stack:
        server = stack.enter_context(local_server())
        host = Host(tmp_path_factory.mktemp("host"), server.admin, stack)
        (host.checkout / "shop.py").write_text(SHOP)
        host.lend_installation()  # test_separate.py runs the first step, which installs the package
        for commands in blocks("separate.md", "## Install")[1:-1] + blocks("separate.md", "## Run an App")[:-2]:
            host.run(commands)
        host.run("mysql results -e 'CREATE TABLE steps (step VARCHAR(16), order_key VARCHAR(32))'")
        yield Shop(host, server)


def test_one_dump_of_both_databases_needs_no_further_step(shop):
    back_up, stop, load = blocks("separate.md", "### Both databases on one server")
    shop.run("orbit queue pause")
    shop.order(5)
    shop.run(f"orbit queue resume\n{back_up}")
    shop.assert_each_step_once()
    lost = shop.order(2)
    shop.assert_each_step_once()

    shop.run(stop)
    shop.run(load)

    shop.orders = [one for one in shop.orders if one not in lost]
    shop.assert_each_step_once()
    shop.run("receiver status && receiver verify --platform")


@pytest.mark.parametrize("older", ["orbit", "results"])
def test_two_dumps_from_different_moments_leave_each_step_once(shop, older):
    (of_orbit,) = blocks("separate.md", "### Two servers")
    dumps = {"orbit": of_orbit, "results": blocks("replay.md", "## Back up")[0]}
    shop.run("orbit queue pause")
    shop.order(5)
    shop.run(dumps.pop(older))
    shop.run("orbit queue resume")
    if older == "orbit":
        (unmarked,) = shop.order(1)
    shop.assert_each_step_once()
    shop.run("systemctl stop receiver-work orbit")
    if older == "orbit":  # what a relay leaves that dies after Orbit's answer
        shop.rows(
            f"UPDATE results.receiver_outbox SET state = 'waiting', task_id = NULL WHERE operation_key = '{unmarked}'"
        )
    shop.run(*dumps.values())

    shop.rows(reset_statement(shop.rows("SELECT VERSION()")[0][0]))  # as on a new server
    shop.run("mysql orbit < orbit.sql; mysql results < results.sql")
    steps = "separate.md", "### After a restore to an older state"
    for statements in blocks(*steps, "sql"):
        shop.run(f"mysql orbit <<'END'\n{statements}END")
    mark, fetch, resume = blocks(*steps)
    shop.run(f"{mark}systemctl start orbit")
    shop.run(fetch)
    shop.run(resume)

    shop.assert_each_step_once()
    shop.run("receiver status")


def test_a_dump_by_mariadb_is_loaded_with_the_same_tables_and_rows(shop):
    def platform():
        tables = [name for (name,) in shop.rows("SHOW TABLES FROM orbit")]
        return [shop.rows(f"{what} orbit.{name}") for name in tables for what in ("SHOW CREATE TABLE", "TABLE")]

    shop.order(1)
    shop.assert_each_step_once()
    shop.run("systemctl stop receiver-work orbit")
    shop.run("mysqldump --set-gtid-purged=OFF orbit > own.sql; mariadb_dump --single-transaction orbit > orbit.sql")
    shop.run("mysql orbit < own.sql")  # any load changes how MySQL spells the definitions
    before = platform()
    assert "ERROR 3105" in shop.run("mysql orbit < orbit.sql 2>&1 || true")

    shop.run(*blocks("separate.md", "### A dump by MariaDB's mysqldump"))

    assert platform() == before
    shop.run("systemctl start orbit receiver-work")
    shop.order(1)
    shop.assert_each_step_once()
