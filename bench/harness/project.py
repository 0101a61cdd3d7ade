"""The Django project of a system, and the result backends that it can have."""

from __future__ import annotations

import subprocess
import sys
from typing import TYPE_CHECKING, Final

from bench.harness.agent import ROOT, AgentFailed

if TYPE_CHECKING:
    from bench.harness.system import System

THEIR_BACKEND: Final = "django-db"
"""Celery's name for django-celery-results."""
_HAS_BACKEND: Final = (ROOT / "receiver" / "celery" / "backend.py").exists()
OUR_BACKEND: Final = "receiver.celery:Backend" if _HAS_BACKEND else THEIR_BACKEND
"""In a comparison with a commit that has no backend, that commit gets the one that its users had."""


def backend_facts(backend: str | None) -> dict[str, float]:
    """The facts by which a sample says that it is of django-celery-results, whatever the name of its side."""
    return {"with django-celery-results": 1} if backend == THEIR_BACKEND else {}


def manage(system: System, *arguments: str) -> None:
    """Run a command of the Django project that DJANGO_SETTINGS_MODULE names."""
    command = [sys.executable, "-m", "django", *arguments]
    done = subprocess.run(command, env=system.environ, cwd=ROOT, capture_output=True, text=True, check=False)
    if done.returncode:
        raise AgentFailed(f"{' '.join(arguments)} has failed\n{done.stderr}")
