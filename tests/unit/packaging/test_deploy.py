"""The files in deploy/ start commands that exist, with settings that exist."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from typing import TYPE_CHECKING

import click
import pytest

from orbit.cli.worker import worker
from orbit.server.run.cli import serve
from receiver.cli import main as receiver
from tests.support.checkout import ROOT

if TYPE_CHECKING:
    from pathlib import Path

UNITS = sorted((ROOT / "deploy").glob("*.service"))
COMMANDS = {"receiver": receiver, "orbit": click.Group("orbit", {"serve": serve, "worker": worker})}
PAGES = (ROOT / "docs/reference/receiver.md").read_text() + (ROOT / "docs" / "separate.md").read_text()


def settings(unit: Path) -> dict[str, list[str]]:
    """The settings of a unit by name."""
    found: dict[str, list[str]] = {}
    for name, value in re.findall(r"^([A-Za-z]+)=(.*)$", unit.read_text(), re.MULTILINE):
        found.setdefault(name, []).append(value)
    return found


@pytest.mark.parametrize("unit", UNITS, ids=lambda unit: unit.name)
def test_a_unit_starts_a_command_with_known_options_and_variables(unit: Path) -> None:
    (start,) = settings(unit)["ExecStart"]
    program, name, *options = re.sub(r"^/opt/result-inbox/bin/|^\S+/python manage\.py ", "", start).split()
    command = COMMANDS[program].get_command(click.Context(COMMANDS[program]), name)
    assert command is not None
    command.make_context(name, options)  # raises for unknown options
    environment = " ".join(settings(unit).get("Environment", []))
    for variable in re.findall(r"\b([A-Z][A-Z_]+)=", environment):
        assert variable.removesuffix("_FILE") in PAGES
    credentials = {one.partition(":")[0] for one in settings(unit).get("LoadCredential", [])}
    assert credentials == set(re.findall(r"%d/(\w+)", environment))


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="only systemd can check the rest of a unit")
@pytest.mark.skipif(
    not os.access("/run/systemd", os.F_OK) and not os.access("/run", os.W_OK),
    reason="systemd does not run here, and this user cannot create the folder that systemd-analyze needs",
)
@pytest.mark.parametrize("unit", UNITS, ids=lambda unit: unit.name)
def test_systemd_accepts_a_unit(unit: Path, tmp_path: Path) -> None:
    copy = tmp_path / unit.name
    # The program is not installed there.
    copy.write_text(re.sub(r"^ExecStart=\S+", "ExecStart=/bin/true", unit.read_text(), flags=re.MULTILINE))
    answer = subprocess.run(["systemd-analyze", "verify", str(copy)], capture_output=True, text=True, check=False)
    assert (answer.returncode, answer.stderr) == (0, "")


def test_the_image_runs_as_a_user_without_a_shell_and_copies_only_what_the_wheel_needs() -> None:
    text = (ROOT / "deploy" / "Dockerfile").read_text()
    assert re.search(r"^USER \d+:\d+$", text, re.MULTILINE)
    assert 'ENTRYPOINT ["receiver"]' in text
    kept = {line[1:] for line in (ROOT / ".dockerignore").read_text().splitlines() if line.startswith("!")}
    assert {"pyproject.toml", "requirements.lock", "schema.sql", "orbit", "receiver", "receiver_alembic.py"} <= kept
    assert all((ROOT / name).exists() for name in kept)
