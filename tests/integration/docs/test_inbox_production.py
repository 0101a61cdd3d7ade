"""Orbit's guide and then the inbox's, run as printed on one host whose application already has a database."""

import re
import sys
from contextlib import ExitStack

import pytest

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
INSTALL, ACCOUNTS, CONFIGURATION, VARIABLES, START, STATUS = PAGE.blocks("Set it up")
SUBMIT, LOOK = PAGE.blocks("Follow a result")
DEMO, DEMO_OUTPUT = PAGE.blocks("Run the demo")
_, HANDLER, _ = Page("inbox.md").blocks("Ten minutes on a laptop")
SET_UP_ORBIT = Page("separate.md").blocks("Install")
MIGRATE, UPGRADE, ROLL_BACK = PAGE.blocks("Deploy and upgrade")
UPGRADE_ORBIT, ROLL_ORBIT_BACK = Page("separate.md").blocks("Upgrade")
APPLICATION = """mysql -e 'CREATE DATABASE shop;
    CREATE TABLE shop.orders (order_key VARCHAR(128) PRIMARY KEY, state VARCHAR(32))'"""


def configuration(host):
    return {file.name: file.read_bytes() for file in (host.root / "etc/result-inbox").iterdir()}


@pytest.fixture(scope="module")
def empty_host(tmp_path_factory):
    with local_server() as server, ExitStack() as stack:
        yield Host(tmp_path_factory.mktemp("host"), server.admin, stack)


@pytest.fixture(scope="module")
def files_of_orbit(empty_host):
    empty_host.run(APPLICATION)
    empty_host.run("".join(SET_UP_ORBIT))  # in one shell, so that a step finds the folder that the last one has left
    return configuration(empty_host)


@pytest.fixture(scope="module")
def host(empty_host, files_of_orbit):
    (empty_host.checkout / "results.py").write_text(HANDLER)
    empty_host.run(INSTALL + ACCOUNTS + CONFIGURATION + VARIABLES + START)
    empty_host.run(VARIABLES + STATUS)
    return empty_host


def wait_for_cancellation(host, key):
    query = f"""mysql -N shop -e "SELECT state FROM orders WHERE order_key = '{key}'" """
    wait_until(lambda: host.run(query) == "CANCELLED\n", f"the result of {key}", deadline_s=90)


def test_the_inbox_changes_no_file_of_orbit(host, files_of_orbit):
    files = configuration(host)
    assert [name for name, content in files_of_orbit.items() if files[name] != content] == []


def test_only_the_authority_is_readable_by_others(host):
    public = host.run("find /etc/result-inbox /root/for-shop -type f -perm /o+r -printf '%f\\n'").split()
    assert {name.partition(".~")[0] for name in public} == {"ca.pem"}


def test_the_demo_prints_what_the_page_explains(host):
    task_id = re.compile(r"[0-9a-f]{32}")
    assert task_id.sub("ID", host.run(VARIABLES + DEMO)) == task_id.sub("ID", DEMO_OUTPUT)


def test_status_reports_a_stopped_receiver_although_no_result_waits(host):
    host.run("systemctl stop receiver")
    host.run(f"{VARIABLES}{STATUS.strip()} && exit 1 || test $? = 1")
    host.run("systemctl start receiver")
    host.run(VARIABLES + STATUS)


def test_the_service_applies_each_result_once_through_a_failure_and_a_kill(host):
    host.run(VARIABLES + SUBMIT)
    wait_for_cancellation(host, "order-1")
    assert "applied_events=1" in host.run(VARIABLES + LOOK)

    insert, submit = SUBMIT.replace("order-1", "order-2").split("\n", 1)
    host.run(VARIABLES + submit)
    wait_until(lambda: "LookupError" in host.run(VARIABLES + "receiver quarantine list"), "the failure", deadline_s=90)
    assert "LookupError" in host.run(VARIABLES + "! receiver status 2>&1")

    address = "$RECEIVER_PAGE/task?id=order-2&documents=on"
    page = host.run(f'{VARIABLES}curl --fail -u "me:$RECEIVER_PAGE_TOKEN" "{address}"')
    assert ("no such order" in page, "Retry the result…" in page) == (True, True)

    host.kill("receiver")
    host.run(VARIABLES + SUBMIT.replace("order-1", "order-3"))
    host.run("systemctl start receiver")
    wait_for_cancellation(host, "order-3")
    host.run(f"{VARIABLES}{insert}\nreceiver quarantine redeliver")
    wait_for_cancellation(host, "order-2")

    # The checkout stands for both releases, so this only shows that the commands run.
    for commands in (VARIABLES + MIGRATE, UPGRADE_ORBIT, UPGRADE, ROLL_BACK, ROLL_ORBIT_BACK):
        host.run(commands)

    # These results are too new to be pruned, so this only shows that the accounts may run the commands.
    for commands in PAGE.blocks("Prune old results"):
        host.run(VARIABLES + commands)
    for key in ("order-1", "order-2", "order-3"):
        assert "applied_events=1" in host.run(f"{VARIABLES}receiver show task --key {key}")
    host.run(VARIABLES + "receiver verify --platform")
