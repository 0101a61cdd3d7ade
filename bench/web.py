"""A system's Django project in gunicorn."""

from __future__ import annotations

import socket
import sys
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from bench.harness.agent import ROOT
from orbit.sandbox.processes.child import end, spawn

if TYPE_CHECKING:
    from collections.abc import Iterator

    from bench.harness.system import System

_APPLICATION: Final = "django.core.wsgi:get_wsgi_application()"


@contextmanager
def serving(system: System, **variables: str) -> Iterator[str]:
    """Serve the project with one sync worker that has `variables` in its environment. Yield its URL."""
    with socket.create_server(("127.0.0.1", 0)) as listener, (system.folder / "gunicorn.log").open("wb") as log:
        command = [sys.executable, "-m", "gunicorn", "--bind=fd://0", "--no-control-socket", _APPLICATION]
        process = spawn(command, environ=system.environ | variables, folder=ROOT, stdin=listener.fileno(), stderr=log)
        try:
            yield f"http://127.0.0.1:{listener.getsockname()[1]}/"
        finally:
            end(process)
