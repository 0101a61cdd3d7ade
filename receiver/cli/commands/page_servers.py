"""Handle the option --page, with which a running receiver serves the dashboard."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final

from orbit.page.access import read_access
from orbit.runtime.extras import MissingExtra, needing
from receiver.cli.commands.run import EXIT_USAGE, fail, read_settings

if TYPE_CHECKING:
    from orbit.runtime.monitor import Address
    from receiver.consume.run import ServePage

_TOKEN_VARIABLE: Final = "RECEIVER_PAGE_TOKEN"  # noqa: S105 - the name of a variable


def make_dashboard_server(
    address: Address | None, *, has_buttons: bool, may_omit_buttons: bool = False
) -> ServePage | None:
    """Return the function that serves the dashboard, or None without an address.

    Ends the process with 2 if it may not be served at this address, or the extra `web` is not installed.

    Buttons change tasks, so they need a password even on a loopback address, which any local program can reach.
    `has_buttons` without an address is no error, because all workers may share the variable RECEIVER_PAGE_BUTTONS,
    while only one of them has a page. With `may_omit_buttons`, a missing password is none either.
    """
    if address is None:
        return None
    access = read_settings(lambda variables: read_access(address, variables, _TOKEN_VARIABLE))
    if may_omit_buttons and access.token is None:
        has_buttons = False  # the page says what they need
    if has_buttons and access.token is None:
        fail(
            f"--page-buttons lets visitors change tasks, so it needs a password in {_TOKEN_VARIABLE}"
            f" or {_TOKEN_VARIABLE}_FILE",
            EXIT_USAGE,
        )
    try:
        with needing("web"):
            from receiver.dashboard.worker import serve_pages
    except MissingExtra as error:
        fail(f"--page {error}", EXIT_USAGE)
    return partial(serve_pages, replace(access, has_buttons=has_buttons))
