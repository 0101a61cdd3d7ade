"""The points that a task passes. It notes each in a file, and does what a test has ordered for that point.

A point is `NAME.STEP`, inside the transaction and after its write, or `NAME.STEP.committed`, in `on_commit`.
"""

import os
import signal
import time
from asyncio import to_thread
from contextlib import contextmanager, suppress

from orbit.sdk.runner.current import ATTEMPT
from tests.support.processes.waiting import eventually, wait_until

WAIT_S = 120
"""A wait can include the end of a lease, and the start of a worker."""


class Points:
    def __init__(self, folder):
        self._folder, self._log = folder, folder / "points.log"
        self._log.touch()

    def reach(self, point):
        """This is the task's side."""
        with self._log.open("a") as log:
            log.write(f"{point} {os.environ['SITE_WORKER']}\n")
        while (self._folder / f"hold {point}").exists():
            time.sleep(0.02)
        with suppress(FileNotFoundError):
            (self._folder / f"await_sigterm {point}").unlink()
            wait_until(ATTEMPT.get().is_draining, "the worker to drain")
        with suppress(FileNotFoundError):
            (self._folder / f"crash {point}").unlink()
            os.kill(os.getpid(), signal.SIGKILL)
        with suppress(FileNotFoundError):
            (self._folder / f"fail {point}").unlink()
            raise KeyError(point)

    def order(self, action, point):
        """Let the next task at this point `crash`, `fail` or `await_sigterm`."""
        (self._folder / f"{action} {point}").touch()

    def has_fired(self, action, point):
        return not (self._folder / f"{action} {point}").exists()

    @contextmanager
    def holding(self, *points):
        """Let tasks wait at these points until the block ends."""
        for point in points:
            self.order("hold", point)
        try:
            yield
        finally:
            for point in points:
                (self._folder / f"hold {point}").unlink()

    def passed(self, prefix=""):
        """Return the points in the order in which they were reached, each with its worker's pid."""
        lines = [line.split() for line in self._log.read_text().split("\n")[:-1] if line.startswith(prefix)]
        return [(point, int(worker)) for point, worker in lines]

    def workers_at(self, wanted):
        return [worker for point, worker in self.passed(wanted) if point == wanted]

    def calls(self, name):
        """Return the step of each call of a task's function, whether or not it has committed."""
        steps = [point.partition(".")[2] for point, _ in self.passed(f"{name}.")]
        return [int(step) for step in steps if step.isdigit()]

    async def reached(self, point):
        """Wait until a task has come to this point, and return its worker's pid."""
        workers = await eventually(lambda: to_thread(self.workers_at, point), within_s=WAIT_S)
        return workers[-1]
