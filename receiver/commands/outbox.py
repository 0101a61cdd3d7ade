"""`receiver outbox`: look at the tasks that are not submitted, and retry or discard them."""

from __future__ import annotations

from contextlib import asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING, Final

import click

from orbit.mysql.lane import Lane
from orbit.protocol.json.values import format_time
from orbit.runtime.advice import as_typed
from orbit.runtime.output import write_lines
from orbit.terminal.lines import printable, word
from orbit.terminal.printer import Printer
from receiver.commands.run import FAILURE, fail, say, with_settings
from receiver.outbox.outcome import State
from receiver.outbox.rows import Outbox
from receiver.settings import load

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Sequence

    from orbit.terminal.lines import Members
    from receiver.outbox.rows import Entry
    from receiver.settings import Settings

_OPEN: Final = (State.REFUSED, State.WAITING)


@with_settings(load)
async def list_entries(settings: Settings, *, everything: bool, as_json: bool) -> None:
    """Print the open rows, or all."""
    out = Printer(as_json, ("key", "state", "reason"))
    async with _opened(settings) as rows:
        with out.table(nothing="no tasks wait in the outbox"):
            async for page in rows.pages(*(State if everything else _OPEN)):
                for entry in page:
                    out.members(members_of(entry._replace(reason=entry.reason and as_typed(entry.reason))))


@with_settings(load)
async def retry(settings: Settings, keys: Sequence[str], *, everything: bool, to_this_queue: bool) -> None:
    """Let refused rows wait again."""
    async with _opened(settings) as rows:
        await _decide(rows, partial(rows.retry, to_this_queue=to_this_queue), "retried", keys, everything=everything)


@with_settings(load)
async def discard(settings: Settings, keys: Sequence[str], *, everything: bool) -> None:
    """Discard open rows."""
    async with _opened(settings) as rows:
        if any(one.state == State.WAITING for one in await rows.keyed(*keys)):
            say("a waiting task may already have reached Orbit; to find out, run: orbit task show --key KEY")
        await _decide(rows, rows.discard, "discarded", keys, everything=everything)


@with_settings(load)
async def resubmit(settings: Settings) -> None:
    """Let submitted rows without a result wait again."""
    async with _opened(settings) as rows:
        write_lines(f"resubmitted={await rows.resubmit()}")


def members_of(entry: Entry) -> Members:
    """Return the fields that are printed for a row of the outbox."""
    values = entry._asdict() | {"created_at": format_time(entry.created_at), "queue_id": entry.queue}
    del values["due_at"], values["chosen_queue_id"]
    return {name: word(value) for name, value in values.items() if value}


@asynccontextmanager
async def _opened(settings: Settings) -> AsyncIterator[Outbox]:
    async with Lane(settings.dsn, name="receiver-outbox") as lane:
        rows = Outbox(lane, settings.credentials.queue_id)
        if not await rows.readable():
            fail("the table receiver_outbox is missing, or the account may not read it; run: receiver migrate", FAILURE)
        yield rows


async def _decide(
    rows: Outbox,
    change: Callable[[Sequence[Entry]], Awaitable[int]],
    done: str,
    keys: Sequence[str],
    *,
    everything: bool,
) -> None:
    if bool(keys) == everything:
        raise click.UsageError("give either KEY or --all")
    named = [one for one in await rows.own(await rows.keyed(*keys)) if one.state in _OPEN]
    count = await change(named)
    if everything:
        async for page in rows.pages(State.REFUSED, before=await rows.now()):  # they can be refused again meanwhile
            count += await change(await rows.own(page))
    write_lines(f"{done}={count}")
    if unknown := sorted(set(keys) - {one.key for one in named}):
        fail(f"no refused or waiting task of this queue has the key {printable(', '.join(unknown))}", FAILURE)
