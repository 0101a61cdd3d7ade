"""docs/inbox-production.md, run as printed against the Orbit of docs/separate.md, with its own accounts and unit."""

import re
import sys
from contextlib import ExitStack

import pytest

from orbit.sandbox.mysql.ports import free_port
from tests.integration.docs.host import Host
from tests.support.contract.pages import Page
from tests.support.database.local import local_server
from tests.support.processes.waiting import wait_until

pytestmark = [
    pytest.mark.long,
    pytest.mark.timeout(900),
    pytest.mark.skipif(sys.platform != "linux", reason="the page is for Debian"),
]

PAGE = Page("inbox-production.md")
*PREPARE, VARIABLES, INIT, DEMO, DEMO_OUTPUT, SERVICE, SUBMIT, LOOK = PAGE.blocks("Set it up")
INSTALL, DATABASE, CREDENTIALS, CONFIGURATION = PREPARE
_, HANDLER, _ = Page("inbox.md").blocks("Ten minutes on a laptop")
SET_UP_ORBIT = Page("separate.md").blocks("Install")[1:4]


@pytest.fixture(scope="module")
def host(tmp_path_factory):
    with local_server() as server, ExitStack() as stack:
        installed = Host(tmp_path_factory.mktemp("host"), server.admin, stack)
        installed.lend_installation()  # for Orbit's host, whose installation test_separate.py runs
        for commands in [*SET_UP_ORBIT, CREDENTIALS]:
            installed.run(commands)
        installed.remove_installation()
        for commands in [INSTALL, DATABASE, CONFIGURATION, VARIABLES + INIT]:
            installed.run(commands)
        yield installed


def wait_for_cancellation(host, key):
    query = f"""mysql -N shop -e "SELECT state FROM orders WHERE order_key = '{key}'" """
    wait_until(lambda: host.run(query) == "CANCELLED\n", f"the result of {key}", deadline_s=90)


def test_the_demo_prints_what_the_page_explains(host):
    task_id = re.compile(r"[0-9a-f]{32}")
    assert task_id.sub("ID", host.run(VARIABLES + DEMO)) == task_id.sub("ID", DEMO_OUTPUT)


def test_the_service_applies_each_result_once_through_a_failure_and_a_kill(host):
    (host.checkout / "results.py").write_text(HANDLER)
    host.run(VARIABLES + SERVICE)
    host.run(VARIABLES + SUBMIT)
    wait_for_cancellation(host, "order-1")
    assert "applied_events=1" in host.run(VARIABLES + LOOK)

    insert, submit = SUBMIT.replace("order-1", "order-2").split("\n", 1)
    host.run(VARIABLES + submit)
    wait_until(lambda: "LookupError" in host.run(VARIABLES + "receiver quarantine list"), "the failure", deadline_s=90)
    assert "LookupError" in host.run(VARIABLES + "! receiver status 2>&1")

    address, [dashboard] = f"127.0.0.1:{free_port()}", PAGE.blocks("Open the dashboard")
    host.run("systemctl stop receiver")
    host.run(dashboard.replace("127.0.0.1:9480", address).replace("restart", "start"))
    page = host.run(f'{VARIABLES}curl --fail -u "me:$RECEIVER_PAGE_TOKEN" "{address}/task?id=order-2&documents=on"')
    assert ("no such order" in page, "Retry…" in page) == (True, True)

    host.kill("receiver")
    host.run(VARIABLES + SUBMIT.replace("order-1", "order-3"))
    host.run("systemctl start receiver")
    wait_for_cancellation(host, "order-3")
    host.run(f"{VARIABLES}{insert}\nreceiver quarantine redeliver")
    wait_for_cancellation(host, "order-2")

    # These results are too new to be pruned, so this only shows that the accounts may run the commands.
    for commands in PAGE.blocks("Prune old results"):
        host.run(VARIABLES + commands)
    for key in ("order-1", "order-2", "order-3"):
        assert "applied_events=1" in host.run(f"{VARIABLES}receiver show task --key {key}")
    host.run(VARIABLES + "receiver verify --platform")
