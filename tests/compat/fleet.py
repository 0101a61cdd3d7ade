"""Two nodes, each with a worker and a receiver, under steady traffic. Each process can have its own version."""

import json
import signal
import threading
from contextlib import suppress
from itertools import count, cycle
from pathlib import Path

import httpx

from tests.compat.bookings import Bookings
from tests.compat.databases import query
from tests.support.processes.waiting import wait_until

SIDES = ("a", "b")
ROLES = ("node", "worker", "receiver")
_UNFINISHED = (
    "SELECT 1 FROM tasks WHERE state IN ('WAITING', 'LEASED', 'RUNNING')"
    " UNION SELECT 1 FROM deliveries WHERE state NOT IN ('ACKED', 'DISCARDED')"
)


class Fleet(Bookings):
    """A process is named by its role and its side. `tree` is the version of the commands."""

    def __init__(self, tree, mysql, folder):
        super().__init__(tree, mysql, folder)
        self.subscribe()
        self.close()  # the installation's own node
        self._processes, self._versions, self._urls = {}, {}, {}
        self._is_over = threading.Event()
        self._sender = threading.Thread(target=self._send)

    def begin(self):
        for role in ROLES:
            for side in SIDES:
                self.start(role, side, self.tree)
        self.use_node("a")
        self._sender.start()
        self.callback(self._stop_sender)

    def use_node(self, side):
        """Send the commands to this node."""
        self.environ["ORBIT_URL"] = self._urls[side]

    def start(self, role, side, tree=None):
        """By default, the process has the version of its predecessor."""
        tree = self._versions[role, side] = tree or self._versions[role, side]
        url = self._urls.get(side, "http://127.0.0.1:0")
        command = {
            # If a kill lets a task's lease run out, the task runs again or needs a review. Both are correct.
            "node": ("orbit", "serve", "--listen", url.removeprefix("http://"), "--lease=10s"),
            "worker": ("orbit", "worker", "shop:runner"),
            "receiver": ("receiver", "consume"),
        }[role]
        process = self._processes[role, side] = self.enter_context(
            tree.start(self.environ | {"ORBIT_URL": url}, *command)
        )
        if role == "node":
            name, _, self._urls[side] = process.stdout.readline().strip().partition("=")
            assert name == "orbit_listening", f"the node of {tree.root.name} did not start"

    def kill(self, role, side):
        process = self._processes[role, side]
        process.kill()
        assert process.wait(60) == -signal.SIGKILL, f"the {role} {side} had already ended"

    def crash(self, role, side):
        """Kill a process while results arrive, and start it again."""
        self.wait_for_traffic()
        self.kill(role, side)
        self.start(role, side)
        self.end_leases()

    def deploy(self, role, side, tree):
        self.wait_for_traffic()
        self.stop(role, side)
        self.start(role, side, tree)

    def stop(self, role, side):
        self._processes[role, side].terminate()
        self._processes[role, side].wait(60)

    def wait_for_traffic(self, tree=None):
        """Wait for some more rows, by default of any version."""
        wanted = len(self.versions(tree)) + 5
        wait_until(lambda: len(self.versions(tree)) >= wanted, "more results", deadline_s=90)

    def versions(self, tree=None):
        """Return the version that has stored each result, by the task's id."""
        found = query(self.inbox, "SELECT task_id, version FROM bookings")
        return {task: version for task, version in found if tree is None or version == tree.root.name}

    def finish(self):
        """Stop sending, and wait until nothing is under way."""
        self._stop_sender()
        self.end_leases()
        wait_until(lambda: not query(self.platform, _UNFINISHED), "the last results", deadline_s=120)
        assert [name for name, process in self._processes.items() if process.poll() is not None] == []

    def _send(self):
        credentials = json.loads(Path(self.environ["ORBIT_CREDENTIALS_FILE"]).read_text())
        task = {"queue_id": credentials["queue_id"], "handler": "echo", "payload": 1}
        task |= {"handler_version": "v1", "payload_version": "v1"}
        with httpx.Client(headers={"Authorization": f"Bearer {credentials['token']}"}, timeout=30) as http:
            for number, side in zip(count(), cycle(SIDES)):
                if self._is_over.wait(0.05):
                    return
                with suppress(httpx.TransportError):  # the node is down; whatever it has accepted counts
                    http.post(f"{self._urls[side]}/v1/tasks", json=task, headers={"Idempotency-Key": str(number)})

    def _stop_sender(self):
        self._is_over.set()
        self._sender.join()
