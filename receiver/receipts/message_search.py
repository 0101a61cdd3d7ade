"""Search the messages of `first_time`, in the receiver's database and in a Django project's other ones."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.error_numbers import TABLE_DENIED, TOOK_TOO_LONG
from orbit.mysql.errors import DatabaseError
from orbit.mysql.lane import Lane
from receiver.core.records.access import RowReader
from receiver.core.settings import SETTINGS_ERRORS
from receiver.django.config import load_alias_dsn
from receiver.receipts.records.message_search import StoredMessage, read_messages
from receiver.receipts.records.messages import KEY_CHARACTERS, SOURCE_CHARACTERS
from receiver.receipts.retention.databases import describe_database, has_messages, other_aliases

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.mysql.pool import LanePool

_QUERY_TIMEOUT_S: Final = 3.0
_REASONS: Final[dict[int | None, str]] = {
    TABLE_DENIED: "its account lacks SELECT on receiver_messages",
    TOOK_TOO_LONG: "searching all sources took too long; name the source",
}


class Lookup(NamedTuple):
    """A key to search for, in all sources if `source` is None."""

    source: str | None
    key: str


class MessageSearch(NamedTuple):
    """`found` has the alias of each message's database, or "" for the receiver's. `gaps` say what was not searched."""

    found: dict[StoredMessage, str]
    gaps: list[str]


def parse_lookups(text: str) -> list[Lookup]:
    """Return each way to read a text as `SOURCE:KEY` or as `KEY`. Both parts can have colons of their own."""
    if text.encode(errors="replace").decode() != text:
        return []
    colons = [at for at, character in enumerate(text[: SOURCE_CHARACTERS + 1]) if character == ":"]
    lookups = [*(Lookup(text[:at], text[at + 1 :]) for at in colons), Lookup(None, text)]
    return [lookup for lookup in lookups if 0 < len(lookup.key) <= KEY_CHARACTERS]


async def search_messages(lanes: Lane | LanePool, lookups: Sequence[Lookup]) -> MessageSearch:
    """Search all databases. `lanes` lead to the receiver's. A failure becomes a gap. Safe to cancel."""
    merged = MessageSearch({}, [])
    if not lookups:
        return merged
    others = [_search_other_database(alias, lookups) for alias in other_aliases()]
    for search in await asyncio.gather(_search_database(lanes, "", lookups), *others):
        merged.gaps.extend(search.gaps)
        for message, alias in search.found.items():
            merged.found.setdefault(message, alias)  # two aliases can show the same row
    return merged


async def _search_other_database(alias: str, lookups: Sequence[Lookup]) -> MessageSearch:
    try:
        async with Lane(load_alias_dsn(alias), name="receiver-queries") as lane:
            return await _search_database(lane, alias, lookups) if await has_messages(lane) else MessageSearch({}, [])
    except (DatabaseError, *SETTINGS_ERRORS) as error:
        return MessageSearch({}, [_describe_gap(alias, str(error))])


async def _search_database(lanes: Lane | LanePool, alias: str, lookups: Sequence[Lookup]) -> MessageSearch:
    search, rows = MessageSearch({}, []), RowReader(lanes, {}, _QUERY_TIMEOUT_S)
    try:
        for source, key in lookups:
            search.found.update(dict.fromkeys(await read_messages(rows, source, key), alias))
    except DatabaseError as error:
        search.gaps.append(_describe_gap(alias, _REASONS.get(error.errno, str(error))))
    return search


def _describe_gap(alias: str, reason: str) -> str:
    return f"the messages in {describe_database(alias)} could not be searched: {reason}"
