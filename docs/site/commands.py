"""Generate the command reference from each command's `--help`."""

from collections.abc import Iterator

import click

from orbit.cli.main import main as orbit
from orbit.sandbox.cli import main as orbit_sandbox
from orbit.server.run.admin import main as orbit_admin
from receiver.cli import main as receiver

PROGRAMS = {"receiver": receiver, "orbit": orbit, "orbit-admin": orbit_admin, "orbit-sandbox": orbit_sandbox}


def render() -> str:
    """Return Markdown with a section for each command."""
    return "\n\n".join(section for name, program in PROGRAMS.items() for section in _sections(name, program, None))


def _sections(name: str, command: click.Command, parent: click.Context | None) -> Iterator[str]:
    context = click.Context(command, parent, name, **(dict(command.context_settings) | {"terminal_width": 96}))
    yield f"{'###' if parent else '##'} {context.command_path}\n\n```text\n{command.get_help(context)}\n```"
    if isinstance(command, click.Group):
        for child_name in command.list_commands(context):
            child = command.get_command(context, child_name)
            if child and not child.hidden:
                yield from _sections(child_name, child, context)
