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
OUR_BACKEND: Final = "receiver.celery:Backend"


def manage(system: System, *arguments: str) -> None:
    """Run a command of the Django project that DJANGO_SETTINGS_MODULE names."""
    command = [sys.executable, "-m", "django", *arguments]
    done = subprocess.run(command, env=system.environ, cwd=ROOT, capture_output=True, text=True, check=False)
    if done.returncode:
        raise AgentFailed(f"{' '.join(arguments)} has failed\n{done.stderr}")
