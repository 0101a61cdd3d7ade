"""A receiver with the manual's accounts, whose handler inserts a row for each result. No key hides a second row."""

import re
from collections import Counter

from tests.compat.accounts import Accounts
from tests.compat.databases import query
from tests.compat.installation import Installation
from tests.compat.releases import PROGRAMS
from tests.support.processes.waiting import wait_until


class Bookings(Installation):
    """Each result has a name, and `tasks` has the id of its task."""

    def __init__(self, tree, mysql, folder):
        self.accounts, self.tasks = Accounts(mysql, tree), {}
        super().__init__(tree, mysql, folder, inbox=self.accounts.admin)
        self._switches = folder / "switches"
        self._switches.mkdir()
        self.environ |= {
            "ORBIT_RECEIVER_DSN": self.accounts.run.render(),
            "RECEIVER_HANDLER": "shop:books",
            "SHOP_SWITCHES": str(self._switches),
        }
        self.accounts.create_tables(self.environ)
        query(self.inbox, "CREATE TABLE bookings (task_id CHAR(32) NOT NULL, version TEXT NOT NULL)")

    def subscribe(self):
        output = self.tree.run(self.accounts.for_init(self.environ), "receiver", "init", "--subscribe")
        self.subscription = self.environ["ORBIT_SUBSCRIPTION_ID"] = re.search(r"subscription_id=(\w+)", output)[1]

    def upgrade_orbit(self):
        super().upgrade()

    def upgrade(self):
        self.upgrade_orbit()
        self.accounts.migrate(self.environ)

    def arrive(self, name, *, handler=None):
        """Submit a task and cancel it, which needs no worker. The `handler` can be "fails" or "dies"."""
        submitted = self.run("orbit", "task", "submit", "nobody", "--payload=1", f"--key={name.replace(' ', '-')}")
        self.tasks[name] = re.search(r"task_id=(\w+)", submitted)[1]
        if handler:
            self.spoil(name, handler)
        self.run("orbit", "task", "cancel", self.tasks[name])

    def spoil(self, name, handler="fails"):
        (self._switches / self.tasks[name]).write_text(handler)

    def fix(self, *names):
        """Let the handler succeed for these results, or for all."""
        for name in names or self.tasks:
            (self._switches / self.tasks[name]).unlink(missing_ok=True)

    def entry(self, name):
        """Return the id of a result's entry in the quarantine, or None."""
        found = query(self.inbox, f"SELECT delivery_id FROM receiver_quarantine WHERE task_id = '{self.tasks[name]}'")
        return found[0][0] if found else None

    def press(self, button, name, *, tree=None):
        """Do what the dashboard's "retry" or "discard" does."""
        (tree or self.tree).run(self.environ, PROGRAMS / "buttons.py", button, self.entry(name))

    def rows(self):
        """Count the rows of each result that has any."""
        names = {task: name for name, task in self.tasks.items()}
        return Counter(names.get(task, task) for (task,) in query(self.inbox, "SELECT task_id FROM bookings"))

    def consume_until(self, condition, what):
        with self.tree.start(self.environ, "receiver", "consume") as receiver:
            wait_until(lambda: receiver.poll() is not None or condition(), what, deadline_s=90)
            assert receiver.poll() is None

    def end_leases(self):
        """Spare the wait for the end of leases and delays. The node still changes the state."""
        # One by one, because a node may lock the same rows in another order.
        for (delivery,) in query(self.platform, "SELECT delivery_id FROM deliveries WHERE state = 'LEASED'"):
            leased = f"delivery_id = '{delivery}' AND state = 'LEASED'"
            query(self.platform, f"UPDATE deliveries SET lease_until = UTC_TIMESTAMP(3) WHERE {leased}")
