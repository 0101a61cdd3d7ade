"""Read lists that come in pages: all entries, or print a limited number of them."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from typing import Final, TypeVar

import msgspec
from msgspec import UNSET

from orbit.cli.run import run, say
from orbit.protocol.http.tasks import Page
from orbit.sdk import InvalidRequest, OrbitClient
from orbit.terminal.lines import Members
from orbit.terminal.printer import Printer
from orbit.terminal.shell import option

PAGE: Final = 100
"""The number of entries in one request."""

P = TypeVar("P", bound=Page)
S = TypeVar("S", bound=msgspec.Struct)
T = TypeVar("T")


async def every(read: Callable[[str | None], Awaitable[P]], place: str | None = None) -> AsyncIterator[P]:
    """Read all pages of a list after a position. `read` gets the position after which the next page begins."""
    while True:
        page = await read(place)
        yield page
        if page.next is UNSET:
            return
        place = page.next


def chained(
    lists: Sequence[T], read: Callable[[OrbitClient, T, str | None, int], Awaitable[P]]
) -> Callable[[OrbitClient, str | None, int], Awaitable[P]]:
    """Make one list of several, such as those of two states. `read` gets the one whose turn it is.

    With more than one, a position is the number of a list, a colon, and the position in that list.
    """
    numbers = [str(number) for number in range(len(lists))]

    async def read_page(client: OrbitClient, place: str | None, count: int) -> P:
        if len(lists) == 1:
            return await read(client, lists[0], place, count)
        number, _, inside = (place or "0:").partition(":")
        if number not in numbers:
            raise InvalidRequest("--after: must be the value that the same command has printed")
        turn = int(number)
        page = await read(client, lists[turn], inside or None, count)
        if page.next is not UNSET:
            return msgspec.structs.replace(page, next=f"{turn}:{page.next}")
        return page if turn + 1 == len(lists) else msgspec.structs.replace(page, next=f"{turn + 1}:")

    return read_page


def print_list(
    out: Printer,
    read: Callable[[OrbitClient, str | None, int], Awaitable[P]],
    entries: Callable[[P], Iterable[S]],
    *,
    after: str | None,
    limit: int,
    nothing: str,
    then: Callable[[OrbitClient, bool], Awaitable[None]] | None = None,
    extra: Callable[[OrbitClient, S], Awaitable[Members]] | None = None,
) -> None:
    """Print at most `limit` entries after a position, and say how to continue. Ends the process like `run`.

    `nothing` is for people if there are no entries. `then` runs after the list, and learns whether all of it was read.
    `extra` returns further fields for an entry.
    """

    async def work(client: OrbitClient) -> None:
        place, left = after, limit
        with out.table(nothing=nothing):
            while left > 0:
                page = await read(client, place, min(left, PAGE))
                shown = list(entries(page))
                for entry in shown:
                    out(entry, await extra(client, entry) if extra else None)
                left -= len(shown)
                if page.next is UNSET:
                    place = None
                    break
                place = page.next
        if place is not None:
            say(f"there are more entries; to continue, use {option('--after', place)}")
        if then is not None:
            await then(client, after is None and place is None)

    run(work)
