"""The web page that a running receiver serves with --page."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from orbit.page.access import read_access
from orbit.runtime.extras import MissingExtra
from orbit.runtime.extras import load as load_extra
from receiver.commands.run import USAGE, fail, read_settings

if TYPE_CHECKING:
    from orbit.runtime.monitor import Address
    from receiver.consume.run import ServePage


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
