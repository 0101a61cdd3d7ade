"""A task with `exactly_once` leaves its rows once: through kills, a rolling deploy from 0.14.0, and a restore.

Each credit is another power of ten, so the digits of the balance say how often each has committed.
"""

from contextlib import contextmanager

import pytest

from tests.compat.databases import database_for_embedded, query
from tests.compat.installation import Installation
from tests.compat.releases import PROGRAMS, TODAY
from tests.support.database import dump
from tests.support.processes.waiting import wait_until

WORK = ("receiver", "work", "-l", "warning")
WORKER = ("orbit", "worker", "credits:runner")
UNFINISHED = (
    "SELECT (SELECT COUNT(*) FROM tasks WHERE state NOT IN ('SUCCEEDED', 'NEEDS_REVIEW', 'FAILED', 'CANCELLED'))"
    " + (SELECT COUNT(*) FROM deliveries WHERE state <> 'ACKED')"
)


class Shop(Installation):
    def __init__(self, release, mysql, folder, kind):
        super().__init__(release, mysql, folder, database_for_embedded(mysql))
        self.admin = mysql.admin.with_database(self.inbox.database)
        self.mails = folder / "mails"
        self.mails.touch()
        self.environ |= {"CREDITS": kind, "CREDITS_MAILS": str(self.mails), "RECEIVER_HANDLER": "credits:app"}
        self.environ["ORBIT_LEASE"] = "10s"
        if kind == "django":
            self.environ |= {"DJANGO_SETTINGS_MODULE": "credits_settings", "SHOP_DSN": self.inbox.render()}
        self.run("receiver", "init", "--subscribe")
        query(self.inbox, "CREATE TABLE wallets (id INT PRIMARY KEY, cents INT)")
        query(self.inbox, "INSERT INTO wallets VALUES (1, 0)")
        self.upgrade()
        self.run("receiver", "migrate")

    @property
    def balance(self):
        return query(self.inbox, "SELECT cents FROM wallets")[0][0]

    @property
    def mailed(self):
        return sum(map(int, self.mails.read_text().split()))

    def credits_in(self, state):
        found = query(self.platform, f"SELECT task_id FROM tasks WHERE handler = 'shop.credit' AND state = '{state}'")
        return [task_id for (task_id,) in found]

    def send(self, tree, cents):
        tree.run(self.environ, PROGRAMS / "credits.py", str(cents))

    @contextmanager
    def running(self, tree, *command):
        with tree.start(self.environ, *command) as process:
            yield
            assert process.poll() is None, f"{command} has ended"

    def work_off(self, tree):
        def is_at_rest():
            is_sent = not query(self.inbox, "SELECT 1 FROM receiver_outbox WHERE state = 'waiting'")
            return is_sent and query(self.platform, UNFINISHED) == ((0,),)

        with self.running(tree, *WORK):
            # Twice, because the last result can add a row to the outbox between the two queries.
            wait_until(lambda: is_at_rest() and is_at_rest(), "the end of all tasks", deadline_s=120)

    def commit_and_die(self, cents):
        before = self.balance
        self.send(TODAY, cents)
        with TODAY.start(self.environ | {"CREDITS_DIE": "1"}, *WORK) as process:
            process.wait(120)
        assert (process.returncode, self.balance - before, len(self.credits_in("RUNNING"))) == (9, cents, 1)

    def hand_back(self, release):
        """`orbit worker` has no receiver, and looks for no revocation."""
        before = len(self.credits_in("SUCCEEDED"))
        with self.running(release, *WORKER):
            wait_until(lambda: len(self.credits_in("SUCCEEDED")) > before, "a hand-back", deadline_s=120)


@pytest.fixture(params=["app", *(pytest.param(kind, marks=pytest.mark.long) for kind in ("celery", "django"))])
def shop(request, release, mysql, tmp_path):
    with Shop(release, mysql, tmp_path, request.param) as shop:
        yield shop


def test_a_rolling_deploy_and_a_restore(shop, release):
    backup = dump.dump(shop.inbox)

    # The release's receiver runs the function.
    shop.send(release, 1)
    shop.work_off(release)
    # Today's receiver gets the release's hand-back.
    shop.send(release, 10)
    shop.run_until(3, "receiver_outbox WHERE state = 'submitted'", "receiver", "consume")
    shop.hand_back(release)
    shop.work_off(TODAY)
    # The release gets the next attempt of a task that has committed, and leaves it to an operator.
    shop.commit_and_die(100)
    shop.work_off(release)
    (stopped,) = shop.credits_in("NEEDS_REVIEW")
    shop.run("orbit", "task", "retry", stopped)
    shop.work_off(TODAY)
    assert (shop.balance, shop.mailed) == (111, 111)

    dump.restore(shop.admin, backup)
    TODAY.attempt(shop.environ, "receiver", "replay", "--missing", "--accept-lost-rows")
    assert shop.balance == 111
    # With Celery, the state of the task that the release's receiver has run needs a worker.
    shop.run("receiver", "outbox", "retry", "--all")
    shop.work_off(TODAY)
    assert (shop.balance, shop.mailed) == (111, 111)
    shop.run("receiver", "status")


@pytest.mark.long
def test_the_release_hands_back_a_task_that_has_committed(shop, release):
    shop.commit_and_die(1)
    shop.hand_back(release)
    shop.work_off(TODAY)
    assert (shop.balance, shop.mailed, shop.credits_in("NEEDS_REVIEW")) == (1, 1, [])


@pytest.mark.long
def test_a_kill_needs_no_review_and_a_restore_one_command(shop):
    backup = dump.dump(shop.inbox)
    shop.commit_and_die(1)
    shop.send(TODAY, 10)
    shop.work_off(TODAY)
    assert (shop.balance, shop.mailed, shop.credits_in("NEEDS_REVIEW")) == (11, 11, [])

    dump.restore(shop.admin, backup)
    assert shop.balance == 0
    shop.run("receiver", "replay", "--missing", "--accept-lost-rows")
    assert shop.balance == 11
    shop.work_off(TODAY)
    assert (shop.balance, shop.mailed) == (11, 11)
    shop.run("receiver", "status")
