"""The node, the receiver and the commands of one history."""

import json
import re
import shlex
import signal
from contextlib import contextmanager
from http.client import HTTPConnection
from itertools import count

from tests.support.operator.inside import handler
from tests.support.operator.receivers import DEADLINE_S, Receiver
from tests.support.operator.slips import Slip
from tests.support.operator.versions import Shell
from tests.support.processes.waiting import wait_until

_OPEN = "state IN ('PENDING', 'LEASED')"
_UNDER_WAY = f"""
    SELECT COUNT(*) FROM deliveries JOIN subscriptions USING (subscription_id)
    WHERE subscription_id = %s AND enabled AND {_OPEN}
      AND (state = 'PENDING' OR lease_until < UTC_TIMESTAMP(6) + INTERVAL 40 SECOND)
"""
"""A consumer's lease lasts 30 s. A longer one is a delay, which only `end_delays` ends."""


class Site:
    """`code` says which version the tables have, and which the next node, receiver and command get."""

    def __init__(self, installation, databases, folder, version):
        self.orbit_database, self.database, self._other_database = databases
        self.name = "first"
        self.code = dict.fromkeys(("tables", "node", "receiver", "commands"), version)
        self.transcript = []
        self.slip = Slip()
        self.instances = 1
        """How many processes the next start of the receiver has."""
        self.foreign_subscriptions = set()
        self.ever_broken = set()
        self._installation = installation
        self.folder = folder
        self._numbers = count()
        self._port = 0
        self._node = None
        self._receivers = []
        self._shells = {name: Shell(version) for name, version in installation.versions.items()}
        self.switch("calls").touch()

    def close(self):
        for shell in self._shells.values():
            shell.close()
        for process in (*(receiver.process for receiver in self._receivers), self._node):
            if process is not None:
                process.end(signal.SIGKILL)

    def switch(self, name):
        """A file that the handler looks for."""
        return self.folder / name

    def read_calls(self):
        """Return each call of the handler: the result's number, its error or None, and whether a receiver made it."""
        *lines, _unfinished = self.switch("calls").read_text().split("\n")
        return [json.loads(line) for line in lines]

    def read_rows(self):
        """Return the result's number for each row that the handler has written."""
        return self.database.column("SELECT result FROM bookings")

    def break_handler(self, number, error="KeyError"):
        self.ever_broken.add(number)
        self.switch(f"broken-{number}").write_text(error)

    def fix_handler(self):
        for switch in self.folder.glob("broken-*"):
            switch.unlink()

    def run(self, command, **variables):
        """Run a command of `receiver`, `orbit` or `orbit-admin`, with the slip. Return its exit code and its output."""
        return self.slip.run(lambda **slipped: self.run_plainly(command, **variables, **slipped))

    def run_plainly(self, command, **variables):
        arguments = shlex.split(command)
        version = self.code["tables" if arguments[1] == "migrate" else "commands"]
        ended = self._shells[version].run(arguments, self._settings() | variables, self._log(arguments))
        self.transcript.append(f"$ {command}\n{ended.output}[exit {ended.code}]")
        assert "error: unexpected" not in ended.output, f"{command}: {ended.output}"
        return ended

    @property
    def may_have_died(self):
        """Whether a process may have been killed in the middle of this step."""
        return self.switch("crash").exists() or self.slip.has_killed

    def settings_of(self, which):
        """Set up the other database as `staging` or as a `copy` of ours. Return the variables that lead to it."""
        is_copy = which == "copy"
        tables = self.database.back_up() if is_copy else self._installation.empty_tables(self.code["tables"])
        self._other_database.reset(tables)
        dsn = self._other_database.dsn.render()
        return {"ORBIT_RECEIVER_DSN": dsn, "ORBIT_RECEIVER_PRUNE_DSN": dsn, "CALLS": "calls-elsewhere"}

    def call(self, *arguments):
        """Run a function of `inside/calls.py`. Return whether it has changed something."""
        return self.run(shlex.join(["call", *arguments])).code == 0

    def migrate(self, database):
        ended = self.run_plainly("orbit-admin migrate" if database is self.orbit_database else "receiver migrate")
        database.note_migration()
        assert ended.code == 0, ended.output

    def start_node(self):
        node = self._node = self._start("node", ["cmd/orbit", "serve", "--listen", f"127.0.0.1:{self._port}"], {})
        self._wait(lambda: "orbit_listening=" in node.output or node.has_ended(), "the node to listen")
        assert not node.has_ended(), node.output
        self._port = int(re.search(r"orbit_listening=\S+:(\d+)", node.output)[1])

    def stop_node(self):
        self._node.end(signal.SIGKILL)
        self._port = 0  # another history may take it meanwhile

    @property
    def is_receiving(self):
        return bool(self._receivers) and all(receiver.is_alive for receiver in self._receivers)

    @property
    def is_holding_back(self):
        return self.is_receiving and all(receiver.is_holding_back for receiver in self._receivers)

    def start_receiver(self, *other_signs, **variables):
        """Start `receiver consume` unless it runs. Return its process, which has ended if the start was refused."""
        if not self.is_receiving:
            self.stop_receiver()
            for _ in range(self.instances):
                self._receivers.append(self._spawn_receiver(variables))
            self.wait_for_start(*other_signs)
        return self._receivers[0].process

    def wait_for_start(self, *other_signs):
        for receiver in self._receivers:
            self._wait_for_start(receiver, *other_signs)

    @contextmanager
    def stray_receiver(self, variables):
        """Run one more receiver, with other settings. Yield whether it has started."""
        receiver = self._spawn_receiver(variables)
        try:
            self._wait_for_start(receiver)
            yield receiver.is_alive
        finally:
            receiver.process.end(signal.SIGTERM)

    def stop_receiver(self, which=signal.SIGTERM):
        if self._receivers:
            for receiver in self._receivers:
                receiver.process.send(which)
            while self._receivers:
                self._receivers.pop().process.wait()
            self._end_leases("spent = 0 AND lease_until < UTC_TIMESTAMP(6) + INTERVAL 40 SECOND")

    def run_loops(self, *, only_frequent=False):
        """Let the running receiver's periodic loops make one round."""
        for receiver in self._receivers:
            receiver.run_loops(only_frequent=only_frequent)

    def settle(self):
        """Wait until a running receiver has decided about each result that is due, unless it waits for an operator."""
        for receiver in self._receivers:
            if receiver.is_holding_back:
                receiver.run_loops(only_frequent=True)
        self._wait(
            lambda: not self.is_receiving or self.is_holding_back or self.has_delivered(self.subscription_id),
            "the receiver to take what is due",
        )
        if not self.is_receiving:
            self.stop_receiver()  # if it has crashed, it has left leases

    def has_delivered(self, subscription_id):
        return self.orbit_database.column(_UNDER_WAY, subscription_id) == [0]

    def wait_for_deliveries(self, subscription_id):
        self._wait(lambda: self.has_delivered(subscription_id), "a stray receiver to take what is due")

    def end_delays(self):
        """Let hours pass for the deliveries."""
        self._end_leases("lease_until > UTC_TIMESTAMP(6) + INTERVAL 40 SECOND")

    @property
    def subscription_id(self):
        """Our newest subscription, or an empty text."""
        return next((found for found in self.read_subscriptions() if found not in self.foreign_subscriptions), "")

    def read_subscriptions(self):
        return self.orbit_database.column("SELECT subscription_id FROM subscriptions ORDER BY created_at DESC")

    @property
    def is_closed(self):
        found = self.subscription_id
        return bool(found) and self._request("GET", f"/v1/subscriptions/{found}", "shop").get("closed", False)

    @property
    def is_enabled(self):
        enabled = "SELECT enabled FROM subscriptions WHERE subscription_id = %s"
        return self.orbit_database.column(enabled, self.subscription_id) == [1]

    def make_result(self, key, application):
        """Submit a task and cancel it, which needs no worker. Return its id."""
        task = {"handler": "book", "handler_version": "v1", "payload_version": "v1", "payload": {}}
        task["queue_id"] = self._credentials(application)["queue_id"]
        task_id = self._request("POST", "/v1/tasks", application, task, key)["task"]["task_id"]
        self._request("POST", f"/v1/tasks/{task_id}/cancel", application, {}, key)
        return task_id

    def read_result_id(self, task_id):
        newest = "SELECT event_id FROM events WHERE task_id = %s ORDER BY task_version DESC LIMIT 1"
        return self.orbit_database.column(newest, task_id)[0]

    def _credentials(self, application):
        return json.loads(self._installation.credentials_file(application).read_text())

    def _request(self, method, path, application, content=None, key=None):
        headers = {"Authorization": f"Bearer {self._credentials(application)['token']}"}
        if content is not None:
            headers |= {"Content-Type": "application/json", "Idempotency-Key": key}
        connection = HTTPConnection("127.0.0.1", self._port, timeout=DEADLINE_S)
        try:
            connection.request(method, path, None if content is None else json.dumps(content), headers)
            answer = connection.getresponse()
            text = answer.read()
        finally:
            connection.close()
        assert answer.status in {200, 201}, text
        return json.loads(text)

    def _end_leases(self, condition):
        ending = f"UPDATE deliveries SET lease_until = UTC_TIMESTAMP(3) WHERE state = 'LEASED' AND {condition}"
        self.orbit_database.change(ending)

    def _spawn_receiver(self, variables):
        rounds = self.folder / f"{next(self._numbers):03}-rounds"
        rounds.touch()
        process = self._start("receiver", ["cmd/receiver", "consume"], variables | {"ROUNDS": str(rounds)})
        return Receiver(process, rounds)

    def _wait_for_start(self, receiver, *other_signs):
        receiver.wait_for_start(*other_signs)
        self.transcript.append(f"$ receiver consume &\n{'' if receiver.is_alive else receiver.process.output}")

    def _start(self, role, arguments, variables):
        version = self._installation.versions[self.code[role]]
        return version.start(arguments, self._settings() | variables, self._log(arguments))

    def _log(self, arguments):
        return self.folder / f"{next(self._numbers):03}-{arguments[1]}.log"

    def _settings(self):
        return {
            "ORBIT_URL": f"http://127.0.0.1:{self._port}",
            "ORBIT_CREDENTIALS_FILE": str(self._installation.credentials_file("shop")),
            "ORBIT_MYSQL_DSN": self.orbit_database.dsn.render(),
            "ORBIT_RECEIVER_DSN": self.database.dsn.render(),
            "ORBIT_RECEIVER_PRUNE_DSN": self.database.dsn.render(),
            "RECEIVER_NAME": self.name,
            "RECEIVER_HANDLER": f"{handler.__name__}:on_result",
            "SWITCHES": str(self.folder),
        }

    def _wait(self, condition, what):
        wait_until(condition, what, deadline_s=DEADLINE_S)
