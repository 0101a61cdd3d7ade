"""Command line options that several programs have. Help texts wait for this module, so it imports little."""

from __future__ import annotations

import re
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from orbit.runtime.address import Address, GivenAddress, parse_address
from orbit.runtime.settings import SettingsError, clean
from orbit.terminal.durations import Duration

if TYPE_CHECKING:
    from collections.abc import Callable

F = TypeVar("F", bound="Callable[..., Any]")

json_option: Final = click.option("--json", "as_json", is_flag=True, help="Print JSON objects, one on each line.")
LONGEST_DRAIN: Final = timedelta(days=1)
"""No attempt of a task can last longer."""
DRAIN: Final = Duration(timedelta(), LONGEST_DRAIN)
drain_option: Final = click.option(
    "--drain",
    type=DRAIN,
    default="25s",
    show_default=True,
    help="How long started tasks may go on after a signal.",
)
queues_option: Final = click.option(
    "--queues",
    "-Q",
    metavar="NAME,...",
    multiple=True,
    help="Only run the tasks with these values of queue_name, such as mail,default; by default all.",
)


class Size(click.ParamType):  # type: ignore[type-arg]  # - click 8.1 takes no subscript
    """An amount of memory, in bytes. It needs a unit, because other programs count in bytes, KiB or MiB."""

    name = "size"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        """Read the size, or end the command with a message."""
        found = re.fullmatch(r"([0-9]{1,12}(?:\.[0-9]+)?) ?([KMG])I?B?", str(value).strip().upper())
        if not found or not float(found[1]):
            self.fail("must be a number above 0 with K, M or G, such as 500M", param, ctx)
        return int(float(found[1]) * 1024 ** " KMG".index(found[2]))


def option_group(*options: Callable[..., Any]) -> Callable[[F], F]:
    """Return one decorator that adds these options to a command, in this order."""

    def add(command: F) -> F:
        for option in reversed(options):
            command = option(command)
        return command

    return add


processes_options: Final = option_group(
    click.option(
        "--processes/--threads",
        default=None,
        help="Run plain functions in child processes, which are killed at their time limit, or in threads.",
    ),
    click.option("--max-tasks-per-child", type=click.IntRange(1), help="Replace a child after so many tasks."),
    click.option(
        "--max-memory-per-child",
        type=Size(),
        help="Replace a child after the task in which its memory has exceeded this, such as 500M.",
    ),
)
"""The options that `Registry.set_processes` takes."""


class AddressOption(click.ParamType):  # type: ignore[type-arg]  # - click 8.1 takes no subscript
    """An option with the value HOST:PORT."""

    name = "host:port"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Address:
        """Read the address, or end the command with a message."""
        if isinstance(value, Address):
            return value
        try:
            address = parse_address(clean(self.name, value))
        except SettingsError as error:
            self.fail(error.reason, param, ctx)
        except ValueError as error:
            self.fail(str(error), param, ctx)
        if param is None:
            return address
        given = GivenAddress(*address)
        given.source = f"{param.opts[0]} or {param.envvar}" if param.envvar else param.opts[0]
        return given
