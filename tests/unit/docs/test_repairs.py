"""docs/repairs.md only names commands and options that exist."""

from __future__ import annotations

import re

import click
import pytest

from orbit.cli.main import main as orbit
from receiver.cli import main as receiver
from tests.support.checkout import ROOT

PAGE = (ROOT / "docs" / "repairs.md").read_text()
COMMANDS = sorted(
    {command.strip() for command in re.findall(r"(?:`|^ *)((?:receiver|orbit) [^`#\n]+)", PAGE, re.MULTILINE)}
)


def test_the_page_has_commands() -> None:
    assert "receiver replay --gap" in COMMANDS


@pytest.mark.parametrize("command", COMMANDS)
def test_a_command_and_its_options_exist(command: str) -> None:
    program, *arguments = command.split()
    found: click.Command | None = {"orbit": orbit, "receiver": receiver}[program]
    while isinstance(found, click.Group):
        found = found.get_command(click.Context(found), arguments.pop(0))

    assert found is not None
    options = {name for parameter in found.params for name in parameter.opts}
    assert {argument for argument in arguments if argument.startswith("--")} <= options
