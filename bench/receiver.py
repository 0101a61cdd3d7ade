"""`receiver consume` with its own subscription. Its log has the time of each commit."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

from bench.harness.agent import ROOT, START_S, STOP_S, AgentFailed
from bench.harness.meters import peak_mib
from bench.harness.peer import POLL_S, wait_until
from orbit.protocol.json.values import new_id
from orbit.sandbox.processes.child import end, spawn, tail

if TYPE_CHECKING:
    import signal
    from collections.abc import Iterator, Sequence

    from bench.harness.agent import Agent
    from bench.orbit import Orbit

START: Final = "from orbit.launch import receiver; receiver()"
CONSUME: Final = ("-c", START, "consume")
COPIES: Final = 50_000
"""The maximum number of events that one statement copies."""


def _time_of(record: dict[str, str]) -> float:
    return datetime.fromisoformat(record["timestamp"]).timestamp()


class _Process:
    """One receiver, and how much of its log was read."""

    def __init__(self, process: subprocess.Popen[bytes], log: Path) -> None:
        self.process = process
        self._path = log
        self._log = log.open("rb")

    def committed(self) -> Iterator[tuple[str, float]]:
        """Return the tasks whose events were committed since the last call, with the wall clock times."""
        # The last line may be incomplete. It is read again from its start.
        while (line := self._log.readline()).endswith(b"\n"):
            record = msgspec.json.decode(line)
            if record["message"] in {"event applied", "event stale", "event duplicate"}:
                yield record["task_id"], _time_of(record)
        self._log.seek(-len(line), os.SEEK_CUR)
        self._check_alive()

    def is_consuming(self) -> bool:
        """Return whether it has finished its start."""
        self._check_alive()
        return b'"consuming"' in self._path.read_bytes()

    def consuming_since(self) -> float:
        """Return the wall clock time at which it has finished its start."""
        line = next(line for line in self._path.read_bytes().splitlines() if b'"consuming"' in line)
        return _time_of(msgspec.json.decode(line))

    def _check_alive(self) -> None:
        if self.process.poll() is not None:
            raise AgentFailed(f"the receiver has ended\n{tail(self._path)}")

    def end(self) -> None:
        """Stop it and wait for its end."""
        end(self.process)
        self._log.close()


class Receiver:
    """One or more running receivers that share a subscription.

    `committed` has the wall clock time of each commit, by task. `program` has Python's arguments. Another one than
    `receiver consume` must log its start and its commits in the same way.
    """

    def __init__(
        self,
        orbit: Orbit,
        producer: Agent,
        subscription_id: str,
        environ: dict[str, str],
        program: Sequence[str] = CONSUME,
    ) -> None:
        self._program = program
        self._environ = environ
        self._orbit = orbit
        self._producer = producer
        self.subscription_id = subscription_id
        self._processes: dict[int, _Process] = {}
        self.committed: dict[str, float] = {}

    @property
    def pids(self) -> list[int]:
        """The ids of the running processes."""
        return list(self._processes)

    def start(self) -> int:
        """Start one more process. Return its id."""
        log_path = self._orbit.folder / f"receiver-{new_id()}.log"
        with log_path.open("wb") as log:
            process = spawn(
                # Python then imports the code in this folder, which can be that of another commit.
                [sys.executable, *self._program],
                environ=self._environ | {"ORBIT_SUBSCRIPTION_ID": self.subscription_id},
                folder=ROOT,
                stderr=log,
            )
        self._processes[process.pid] = _Process(process, log_path)
        return process.pid

    def stop(self, pid: int, how: signal.Signals) -> None:
        """End one process with this signal."""
        self._read_commits()
        stopped = self._processes.pop(pid)
        stopped.process.send_signal(how)
        stopped.process.wait(STOP_S)
        stopped.end()

    def end(self) -> None:
        """End the processes, and pause the subscription."""
        for process in self._processes.values():
            process.end()
        self.pause()

    def pause(self) -> None:
        """Pause the subscription, so that its events wait."""
        self._orbit.call(lambda client: client.pause_subscription(self.subscription_id))

    def resume(self) -> None:
        """Resume the subscription, so that the waiting events are delivered."""
        self._orbit.call(lambda client: client.resume_subscription(self.subscription_id))

    def gather(self, count: int) -> None:
        """Pause, and create a backlog of this number of events.

        The platform creates one event for a task that succeeds. MySQL copies it with new ids in the
        same text. This takes a second instead of a minute.
        """
        self.pause()
        self._producer.call("prepare", tasks=1, concurrency=1)
        self._producer.call("succeed")
        (made,) = self._orbit.sql(
            "SELECT event_id, task_id, delivery_no FROM deliveries JOIN events USING (event_id)"
            " WHERE subscription_id = %s ORDER BY delivery_no DESC LIMIT 1",
            self.subscription_id,
        )
        for first in range(1, count, COPIES):
            self._copy(min(COPIES, count - first), *made)

    def waiting(self) -> list[str]:
        """Return the tasks of the backlog."""
        rows = self._orbit.sql(
            "SELECT task_id FROM deliveries JOIN events USING (event_id)"
            " WHERE subscription_id = %s AND deliveries.state = 'PENDING'",
            self.subscription_id,
        )
        return [task_id for (task_id,) in rows]

    def peak_mib(self) -> float:
        """Return the most memory that one of the processes has had since its start."""
        return max(map(peak_mib, self._processes))

    def until_consuming(self) -> None:
        """Wait until each process has finished its start."""
        for process in self._processes.values():
            wait_until(process.is_consuming, "the receiver is ready", START_S)

    def consuming_since(self, pid: int) -> float:
        """Return the wall clock time at which a process has finished its start."""
        return self._processes[pid].consuming_since()

    def until_committed(self, count: int) -> None:
        """Wait until this number of events, counted from the start, is committed."""

        def enough() -> bool:
            self._read_commits()
            return len(self.committed) >= count

        wait_until(enough, f"{count} events committed")

    def times_of(self, task_ids: Sequence[str]) -> list[float]:
        """Wait until the results of these tasks are committed. Return the wall clock times."""

        def all_logged() -> bool:
            self._read_commits()
            return all(task_id in self.committed for task_id in task_ids)

        wait_until(all_logged, f"{len(task_ids)} results committed")
        return [self.committed[task_id] for task_id in task_ids]

    def until_acknowledged(self, poll_s: float = POLL_S) -> None:
        """Wait until the platform has received the acknowledgement of every delivery."""
        # Four short ranges of ix_deliveries_claim. The query does not read acknowledged deliveries.
        query = (
            "SELECT 1 FROM deliveries WHERE subscription_id = %s AND (in_window, state) IN"
            " ((0, 'PENDING'), (1, 'PENDING'), (1, 'LEASED'), (1, 'EXPIRED')) LIMIT 1"
        )
        wait_until(
            lambda: not self._orbit.sql(query, self.subscription_id), "all deliveries acknowledged", poll_s=poll_s
        )

    def _read_commits(self) -> None:
        for process in self._processes.values():
            for task_id, at in process.committed():
                # A result that was committed but not acknowledged comes again, and is logged as a duplicate.
                self.committed[task_id] = min(at, self.committed.get(task_id, at))

    def _copy(self, copies: int, event_id: str, task_id: str, delivery_no: int) -> None:
        """Copy an event and its delivery this number of times."""
        # MySQL works faster with new ids that are in order. So the ids must be those that the platform would make.
        ids = json.dumps([[new_id(), new_id(), new_id()] for _ in range(copies)])
        text = f"REPLACE(REPLACE(old.event, '{event_id}', new_event), '{task_id}', new_task)"
        for table, row, changed in (
            ("events", f"event_id = '{event_id}'", {"event_id": "new_event", "task_id": "new_task", "event": text}),
            ("deliveries", f"delivery_no = {delivery_no}", {"event_id": "new_event", "delivery_id": "new_delivery"}),
        ):
            # MySQL fills the other columns itself.
            columns = self._orbit.sql(
                "SELECT COLUMN_NAME FROM information_schema.COLUMNS"
                " WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = %s AND EXTRA = ''",
                table,
            )
            names = [str(name) for (name,) in columns]
            values = ", ".join(changed.get(name, f"old.`{name}`") for name in names)
            self._orbit.sql(
                f"INSERT INTO {table} (`{'`, `'.join(names)}`) SELECT {values} FROM {table} AS old JOIN"
                " JSON_TABLE(%s, '$[*]' COLUMNS (new_event CHAR(32) PATH '$[0]', new_task CHAR(32)"
                f" PATH '$[1]', new_delivery CHAR(32) PATH '$[2]')) AS new WHERE old.{row}",
                ids,
            )


@contextmanager
def running_receiver(orbit: Orbit, producer: Agent, processes: int = 1, **settings: str) -> Iterator[Receiver]:
    """Run `receiver init --subscribe`, and so many `receiver consume` until the context ends. `producer` is Orbit's."""
    # Each case has a name of its own, and only pauses its subscription at its end.
    environ = orbit.environ | {"RECEIVER_ACCEPT_SAME_HANDLER": "1"} | settings
    init = [sys.executable, "-c", START, "init", "--subscribe"]
    said = subprocess.run(init, env=environ, cwd=ROOT, capture_output=True, text=True, check=True).stdout
    (subscription_id,) = set(re.findall("[0-9a-f]{32}", said))
    receiver = Receiver(orbit, producer, subscription_id, environ)
    with ExitStack() as stack:
        stack.callback(receiver.end)
        for _ in range(processes):
            stack.enter_context(orbit.counting("receiver", receiver.start()))
        yield receiver
