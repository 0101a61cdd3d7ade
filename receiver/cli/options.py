"""The click options that several commands of `receiver` share."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from orbit.terminal.options import AddressOption

if TYPE_CHECKING:
    from collections.abc import Callable

F = TypeVar("F", bound="Callable[..., Any]")

LOG_LEVEL: Final = click.Choice(["DEBUG", "INFO", "WARNING", "ERROR"], case_sensitive=False)
log_level_option: Final = click.option(
    "--log-level",
    default="INFO",
    show_default=True,
    type=LOG_LEVEL,
    help="The lowest level that is logged.",
)
http_option: Final = partial(click.option, "--http", type=AddressOption(), envvar="RECEIVER_HTTP", show_envvar=True)


def keep_last_value(context: click.Context, option: click.Parameter, values: tuple[Any, ...]) -> Any:
    """Return the last value of a repeated option, and warn if the values differ.

    Such an option selects what a command changes. Earlier releases silently took the last value. An existing script
    must neither start to fail nor change more than before, so repeating it is only a warning.
    """
    warned = context.meta.setdefault(f"{__name__}.warned", set())  # a LazyCommand parses its arguments twice
    if len(set(values)) > 1 and option.name not in warned:
        warned.add(option.name)
        click.echo(f"only the last {option.opts[0]} is used; run the command once for each", err=True)
    return values[-1] if values else None


single_option: Final = partial(click.option, multiple=True, callback=keep_last_value)
"""Like `click.option`, for an option that takes one value and warns if it is given several."""


def serving_options(command: F) -> F:
    """Give a command the options --http and --page."""
    page = click.option(
        "--page",
        type=AddressOption(),
        envvar="RECEIVER_PAGE",
        show_envvar=True,
        help="Show the receiver's state in a browser at this address, such as 127.0.0.1:9480. Off by default.",
    )
    http = http_option(
        help="Answer requests for /metrics, /livez and /readyz at this address, such as 127.0.0.1:9464. Off by default."
    )
    return http(page(command))


def parse_message_part(_: click.Context, __: click.Parameter, value: str | tuple[str, ...] | None) -> str | None:
    """Check the source or the key of a message. An option needs `multiple`, so that a second value is not dropped."""
    if isinstance(value, tuple):
        if len(value) > 1:
            raise click.BadParameter("can only be given once")
        value = value[0] if value else None
    if value is not None and (not value or value.encode(errors="replace").decode() != value):
        raise click.BadParameter("must be UTF-8, and not empty")
    return value
