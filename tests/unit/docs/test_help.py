"""The help of every command is complete: no text is cut off, and every option is explained."""

from __future__ import annotations

import re
import shlex
import tomllib
from collections.abc import Iterator
from contextlib import nullcontext, suppress

import click
import pytest
from click.testing import CliRunner

from orbit.cli.main import main as orbit
from orbit.sandbox.cli import main as orbit_sandbox
from orbit.server.run.admin import main as orbit_admin
from receiver.cli import main as receiver
from tests.support.checkout import ROOT
from toxiproxy.cli import main as toxiproxy

pytestmark = pytest.mark.lowest

WIDTH = 80
PROGRAMS: dict[str, click.Command] = {
    "receiver": receiver,
    "orbit": orbit,
    "orbit-admin": orbit_admin,
    "orbit-sandbox": orbit_sandbox,
    "toxiproxy": toxiproxy,
}


def walk(command: click.Command, path: tuple[str, ...]) -> Iterator[tuple[tuple[str, ...], click.Command]]:
    """A command and all commands below it, each with its path."""
    yield path, command
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            found = command.get_command(context, name)
            assert found is not None
            yield from walk(found, (*path, name))


COMMANDS = dict(one for name, program in PROGRAMS.items() for one in walk(program, (name,)))


def shown(path: tuple[str, ...]) -> str:
    """What `--help` prints for a command in a terminal of 80 columns."""
    program, *rest = path
    result = CliRunner().invoke(PROGRAMS[program], [*rest, "--help"], terminal_width=WIDTH, prog_name=program)
    assert (result.exit_code, result.stderr) == (0, "")
    return result.stdout


def listed_commands(path: tuple[str, ...]) -> list[str]:
    """The lines of a group's help that follow its options, without the headings."""
    sections = shown(path).split("\nOptions:\n", 1)[1].split("\n\n")[1:]
    return [line for section in sections for line in section.splitlines()[1:]]


def test_the_receiver_lists_its_main_commands_first() -> None:
    assert [line.split()[0] for line in listed_commands(("receiver",))[:3]] == ["init", "demo", "consume"]


def test_every_program_is_here() -> None:
    scripts = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["scripts"]
    assert set(scripts) == PROGRAMS.keys() - {"toxiproxy"}
    # The commands below them are found, too.
    assert {("receiver", "consume"), ("orbit", "task", "list"), ("orbit", "dev"), ("orbit-sandbox", "run")} <= set(
        COMMANDS
    )


@pytest.mark.parametrize("path", COMMANDS, ids=" ".join)
def test_a_command_and_each_of_its_options_have_a_complete_text(path: tuple[str, ...]) -> None:
    command = COMMANDS[path]
    assert command.help
    for option in command.params:
        if isinstance(option, click.Option):
            assert option.help, option.name


EXAMPLES = [
    line.strip()
    for command in COMMANDS.values()
    for line in (command.epilog or "").splitlines()
    if line.startswith("  ") and line.split()[0] in PROGRAMS
]


def commands_of(page: str) -> Iterator[str]:
    """The commands in a page's text and in its blocks for the shell, without what follows them."""
    blocks = "\n".join(re.findall(r"^ *```sh\n(.*?)```", page, re.DOTALL | re.MULTILINE)).replace("\\\n", "")
    text = re.sub(r"^ *```.*?```", "", page, flags=re.DOTALL | re.MULTILINE)
    for line in [*blocks.splitlines(), *re.findall(r"`([^`]+)`", text)]:
        command = re.split(r" +(?:#|…|--( |$)|\d?[|&><]|\\\|)", line.strip())[0]
        if command.partition(" ")[0] in PROGRAMS:
            yield command


IN_PAGES = sorted(
    {one for page in [ROOT / "README.md", *(ROOT / "docs").rglob("*.md")] for one in commands_of(page.read_text())}
)


@pytest.mark.parametrize("example", [*EXAMPLES, *IN_PAGES])
def test_an_example_has_only_options_that_exist(example: str) -> None:
    program, *words = shlex.split(example)
    path: tuple[str, ...] = (program,)
    if words[:1] == ["-A"] and any("-A" in option.opts for option in COMMANDS[path].params):
        del words[:2]
    while words and (*path, words[0]) in COMMANDS:
        path = (*path, words.pop(0))
    command = COMMANDS[path]
    context = click.Context(command, **command.context_settings)
    rest: list[str] = []
    # A page may name an option without its value, but only one that exists. This reads no files.
    with suppress(click.BadOptionUsage) if example in IN_PAGES else nullcontext():
        _, rest, _ = command.make_parser(context).parse_args(words)
    assert rest == []


@pytest.mark.parametrize(
    "path", [path for path, command in COMMANDS.items() if isinstance(command, click.Group)], ids=" ".join
)
def test_no_text_in_a_list_of_commands_is_cut_off(path: tuple[str, ...]) -> None:
    listed = listed_commands(path)
    below = [one for one in COMMANDS if one[:-1] == path]
    assert [line.split()[0] for line in listed] == [one[-1] for one in below]
    for line, one in zip(listed, below, strict=True):
        assert not line.endswith("..."), line
        # A group that does not import its commands has texts of its own: the same ones.
        assert line.split(maxsplit=1)[1] == COMMANDS[one].get_short_help_str(WIDTH)
