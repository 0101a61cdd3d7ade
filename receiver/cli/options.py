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


def only_value(_: click.Context, __: click.Parameter, values: tuple[Any, ...]) -> Any:
    """Refuse a second value, which click would take instead of the first."""
    if len(values) > 1:
        raise click.BadParameter("can only be given once; run the command once for each")
    return values[0] if values else None


single_option: Final = partial(click.option, multiple=True, callback=only_value)
"""Like `click.option`, for an option that selects what a command changes."""


def serving_options(command: F) -> F:
    """Give a command the options --http and --page."""
    page = click.option(
        "--page",
        type=AddressOption(),
        envvar="RECEIVER_PAGE",
        show_envvar=True,
        help="Show the receiver's state in a browser at this address, such as 127.0.0.1:9480. This needs a password in"
        " RECEIVER_PAGE_TOKEN. Off by default.",
    )
    http = http_option(
        help="Answer requests for /metrics, /livez and /readyz at this address, such as 127.0.0.1:9464. Off by default."
    )
    return http(page(command))


def parse_message_part(
    context: click.Context, option: click.Parameter, value: str | tuple[str, ...] | None
) -> str | None:
    """Check the source or the key of a message. An option needs `multiple`, so that a second value is not dropped."""
    text: str | None = only_value(context, option, value) if isinstance(value, tuple) else value
    if text is not None and (not text or text.encode(errors="replace").decode() != text):
        raise click.BadParameter("must be UTF-8, and not empty")
    return text
