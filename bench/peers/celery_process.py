"""`celery worker` as a process of a system."""

from __future__ import annotations

import sys
from contextlib import contextmanager
from typing import TYPE_CHECKING

from bench.harness.agent import ROOT
from orbit.sandbox.processes.child import end, spawn

if TYPE_CHECKING:
    from collections.abc import Iterator

    from bench.harness.system import System


@contextmanager
def running_celery(system: System, app: str) -> Iterator[None]:
    """Run a worker until the context ends. This does not wait until it takes tasks."""
    words = [sys.executable, "-m", "celery", f"--app={app}", "worker"]
    with (system.folder / "celery.log").open("wb") as log:
        worker = spawn(words, environ=system.environ, folder=ROOT, stdout=log, stderr=log)
    try:
        with system.counting("celery", worker.pid):
            yield
    finally:
        end(worker)
