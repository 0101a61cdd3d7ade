"""The options that several commands of `receiver` have."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from orbit.terminal.options import AddressOption

if TYPE_CHECKING:
    from collections.abc import Callable

F = TypeVar("F", bound="Callable[..., Any]")

log_level_named: Final = partial(
    click.option,
    default="INFO",
    show_default=True,
    type=click.Choice(["DEBUG", "INFO", "WARNING", "ERROR"], case_sensitive=False),
    help="The lowest level that is logged.",
)
log_level_option: Final = log_level_named("--log-level")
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
