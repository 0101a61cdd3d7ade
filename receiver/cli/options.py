"""The options that several commands of `receiver` have."""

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
