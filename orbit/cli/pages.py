"""Read lists that come in pages: all entries, or print a limited number of them."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from typing import Final, TypeVar

import msgspec
from msgspec import UNSET

from orbit.cli.run import run, say
from orbit.protocol.http.tasks import Page
from orbit.sdk import OrbitClient
from orbit.terminal.printer import Printer
from orbit.terminal.shell import option

PAGE: Final = 100
"""The number of entries in one request."""

P = TypeVar("P", bound=Page)


async def every(read: Callable[[str | None], Awaitable[P]], place: str | None = None) -> AsyncIterator[P]:
    """Read all pages of a list after a position. `read` gets the position after which the next page begins."""
    while True:
        page = await read(place)
        yield page
        if page.next is UNSET:
            return
        place = page.next


def print_list(
    out: Printer,
    read: Callable[[OrbitClient, str | None, int], Awaitable[P]],
    entries: Callable[[P], Iterable[msgspec.Struct]],
    *,
    after: str | None,
    limit: int,
    nothing: str,
    then: Callable[[OrbitClient], Awaitable[None]] | None = None,
) -> None:
    """Print at most `limit` entries after a position, and say how to continue. Ends the process like `run`.

    `nothing` is for people if there are no entries. `then` runs after the list.
    """

    async def work(client: OrbitClient) -> None:
        place, left = after, limit
        with out.table(nothing=nothing):
            while left > 0:
                page = await read(client, place, min(left, PAGE))
                shown = list(entries(page))
                for one in shown:
                    out(one)
                left -= len(shown)
                if page.next is UNSET:
                    place = None
                    break
                place = page.next
        if place is not None:
            say(f"there are more entries; to continue, use {option('--after', place)}")
        if then is not None:
            await then(client)

    run(work)
