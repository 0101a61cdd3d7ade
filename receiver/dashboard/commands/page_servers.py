"""Handle the option --page, with which a command serves the dashboard."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final

from orbit.page.access import read_access
from orbit.runtime.extras import MissingExtra, needing
from receiver.core.command.run import EXIT_USAGE, fail, read_settings

if TYPE_CHECKING:
    from orbit.page.access import Access
    from orbit.runtime.monitor import Address
    from receiver.core.consume.run import ServePage

_TOKEN_VARIABLE: Final = "RECEIVER_PAGE_TOKEN"  # noqa: S105 - the name of a variable


def make_dashboard_server(address: Address | None, *, has_buttons: bool) -> ServePage | None:
    """Return the function that serves the dashboard, or None without an address.

    Ends the process with 2 as `read_page_access` does, or if the extra `web` is not installed.

    `has_buttons` without an address is no error, because all workers may share the variable RECEIVER_PAGE_BUTTONS,
    while only one of them has a page.
    """
    if address is None:
        return None
    access = read_page_access(address, has_buttons=has_buttons)
    try:
        with needing("web"):
            from receiver.dashboard.worker import serve_pages
    except MissingExtra as error:
        fail(f"--page {error}", EXIT_USAGE)
    return partial(serve_pages, access)


def read_page_access(address: Address, *, has_buttons: bool) -> Access:
    """Return who may see the dashboard. Ends the process with 2 without a password."""
    access = read_settings(lambda variables: read_access(address, variables, _TOKEN_VARIABLE))
    return replace(access, has_buttons=has_buttons)
