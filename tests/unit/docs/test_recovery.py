"""docs/recovery.md speaks of commands that there are."""

from __future__ import annotations

import re
import shlex
from pathlib import Path

import click
import pytest

from orbit.cli.main import main
from tests.support.checkout import ROOT

PAGE = (ROOT / "docs" / "recovery.md").read_text()
COMMANDS = [
    command for block in re.findall(r"```sh\n(.*?)```", PAGE, re.DOTALL) for command in block.strip().splitlines()
]


@pytest.mark.parametrize("command", COMMANDS)
def test_every_command_on_the_page_is_one_and_takes_these_options(command: str, tmp_path: Path) -> None:
    (tmp_path / "findings.json").write_text("{}")
    command = command.replace("TASK_ID", "0" * 32)
    program, *arguments = shlex.split(command.replace("findings.json", str(tmp_path / "findings.json")))
    assert program == "orbit"
    found: click.Command = main
    context = click.Context(main)
    while isinstance(found, click.Group):
        name, found_, arguments = found.resolve_command(context, arguments)
        assert found_ is not None, name
        found = found_
    # Parses the rest as the command would, and runs nothing.
    with found.make_context(found.name, arguments) as parsed:
        assert parsed.params
