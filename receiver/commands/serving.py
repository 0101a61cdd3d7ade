"""The options --http and --page, with which a running receiver serves its metrics and its web page."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

import click

from orbit.page.access import read_access
from orbit.runtime.extras import MissingExtra
from orbit.runtime.extras import load as load_extra
from orbit.terminal.options import AddressOption
from receiver.commands.run import USAGE, fail, read_settings
from receiver.commands.status import http_option

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit.runtime.monitor import Address
    from receiver.consume.run import ServePage

F = TypeVar("F", bound="Callable[..., Any]")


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


def page_of(address: Address | None) -> ServePage | None:
    """Return the function that serves the web page, or None without an address.

    Ends the process with 2 if the page may not be served at this address, or the extra `web` is not installed.
    """
    if address is None:
        return None
    access = read_settings(lambda variables: read_access(address, variables, "RECEIVER_PAGE_TOKEN"))
    try:
        return partial(load_extra("receiver.observe.page.views:page", "web"), access)
    except MissingExtra as error:
        fail(f"--page {error}", USAGE)
