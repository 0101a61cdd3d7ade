"""The installation in docs/separate.md, run as printed: from an empty host to a result in the application's table."""

import re
import stat
import sys
from contextlib import ExitStack

import pytest

from orbit.sandbox.mysql.server import admin_cursor
from tests.integration.docs.host import Host
from tests.support.contract.pages import Page
from tests.support.database.local import local_server
from tests.support.processes.waiting import wait_until

pytestmark = [
    pytest.mark.long,
    pytest.mark.timeout(900),
    pytest.mark.skipif(sys.platform != "linux", reason="the page is for Debian"),
]


def blocks(heading):
    section = Page("separate.md").text.split(f"\n## {heading}\n", 1)[1].split("\n## ", 1)[0]
    return re.findall(r"^```sh\n(.*?)^```$", section, re.DOTALL | re.MULTILINE)


*ORBIT, _FOR_AN_INBOX = blocks("Install")
*APP, SUBMIT, LOOK = blocks("Run an App")
SHOP, _ = Page("trial.md").blocks("A first task")


@pytest.fixture(scope="module")
def server():
    """A MySQL of its own, because the page changes its certificate, which it must be able to read here."""
    with local_server() as own:
        yield own


@pytest.fixture(scope="module")
def host(server, tmp_path_factory):
    with ExitStack() as stack:
        installed = Host(tmp_path_factory.mktemp("host"), server.admin, stack)
        (installed.checkout / "shop.py").write_text(SHOP)
        for commands in [*ORBIT, *APP]:
            installed.run(commands)
        yield installed


def rows(server, statement):
    with admin_cursor(server.admin) as cursor:
        cursor.execute(statement)
        return list(cursor.fetchall())


def test_a_task_ends_with_its_result_in_the_inbox_and_the_order(host, server):
    assert "state=SUCCEEDED" in host.run(SUBMIT)

    wait_until(lambda: rows(server, "SELECT state FROM results.orders") == [("PAID",)], "the order")
    assert rows(server, "SELECT COUNT(*) FROM results.receiver_inbox") == [(1,)]
    # The page goes on in the shell of the submission, whose key gives the same task again.
    assert "charged" in host.run(SUBMIT + LOOK)


def test_the_users_of_the_services_can_read_the_authorities_but_no_secret(host):
    files = (host.root / "etc/result-inbox").iterdir()
    public = {file.name for file in files if file.stat().st_mode & stat.S_IROTH}
    assert public - {"worker.env"} == {"ca.pem", "trusted.pem", "receiver.env"}


def test_the_certificates_pass_the_strict_check_of_newer_pythons(host):
    verdicts = host.run("cd /etc/result-inbox; openssl verify -x509_strict -CAfile ca.pem db.pem orbit.pem")
    assert verdicts.splitlines() == ["db.pem: OK", "orbit.pem: OK"]


def test_a_separate_worker_and_receiver_take_over(host, server):
    rows(server, "INSERT INTO results.orders VALUES ('order-2', 'NEW')")
    for commands in blocks("Separate workers and receivers"):
        host.run(commands)

    assert "state=SUCCEEDED" in host.run(SUBMIT.replace("order-1", "order-2"))

    state = "SELECT state FROM results.orders WHERE order_key = 'order-2'"
    wait_until(lambda: rows(server, state) == [("PAID",)], "the handler's row")
