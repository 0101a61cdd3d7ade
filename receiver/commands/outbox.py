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
from orbit.terminal.shell import option
from receiver.commands.run import FAILURE, fail, say, with_settings
from receiver.flows import repairs
from receiver.flows.reading import Flow, FlowReader
from receiver.observe.find import add_flow_progress
from receiver.records.outbox.rows import Outbox
from receiver.records.outbox.states import RowState
from receiver.settings import load_settings

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Sequence

    from orbit.terminal.lines import Members
    from receiver.records.outbox.rows import OutboxEntry
    from receiver.settings import Settings

_OPEN: Final = (RowState.REFUSED, RowState.WAITING)
_NO_CHORD: Final = (
    "{key} is the callback of a chord, which needs the values of all members. Repeat those that have failed with"
    " `orbit task retry`, or give the callback up with `receiver outbox discard`. To see them, run:"
    " receiver show task {option}"
)


@with_settings(load_settings)
async def list_entries(settings: Settings, *, everything: bool, as_json: bool) -> None:
    """Print the open and the blocked rows, or all."""
    out = Printer(as_json, ("key", "state", "reason"))
    async with _opened(settings) as (lane, rows):
        flows = FlowReader(lane, settings.credentials.queue_id)
        blocked: set[tuple[str, str]] = set()  # each check moves such a row to a later page
        with out.table(nothing="no tasks wait in the outbox"):
            async for page in rows.pages(*(RowState if everything else (*_OPEN, RowState.BLOCKED))):
                unseen = [one for one in page if (one.key, one.queue_id) not in blocked]
                blocked.update((one.key, one.queue_id) for one in unseen if one.state == RowState.BLOCKED)
                for entry in await add_flow_progress(flows, unseen):
                    out.members(members_of(entry._replace(reason=entry.reason and as_typed(entry.reason))))


@with_settings(load_settings)
async def retry(settings: Settings, keys: Sequence[str], *, everything: bool, to_this_queue: bool) -> None:
    """Let refused rows wait again, and start the blocked tasks among `keys`."""
    _require_one(keys, everything=everything)
    async with _opened(settings) as (lane, rows):
        blocked = await _blocked(settings, lane, rows, keys)
        if chord := next((one for one in blocked if one.join.is_chord), None):
            fail(printable(_NO_CHORD.format(key=chord.join.key, option=option("--key", chord.join.key or ""))), FAILURE)
        started = [one.join.key for one in blocked if await repairs.start(lane, one.join)]
        change = partial(rows.retry, to_this_queue=to_this_queue)
        await _decide(settings, lane, change, "retried", keys, decided=started)


@with_settings(load_settings)
async def discard(settings: Settings, keys: Sequence[str], *, everything: bool) -> None:
    """Discard open rows, and the blocked ones among `keys`."""
    _require_one(keys, everything=everything)
    async with _opened(settings) as (lane, rows):
        blocked = await _blocked(settings, lane, rows, keys)
        discarded = [one.join.key for one in blocked if await repairs.discard(lane, one.join)]
        if any(one.state == RowState.WAITING for one in await rows.find_by_keys(*keys)):
            say("a waiting task may already have reached Orbit; to find out, run: orbit task show --key KEY")
        await _decide(settings, lane, rows.discard, "discarded", keys, decided=discarded)


@with_settings(load_settings)
async def resubmit(settings: Settings) -> None:
    """Let submitted rows without a result wait again."""
    async with _opened(settings) as (_, rows):
        write_lines(f"resubmitted={await rows.resubmit()}")


def members_of(entry: OutboxEntry) -> Members:
    """Return the fields that are printed for a row of the outbox."""
    values = entry._asdict() | {"created_at": format_time(entry.created_at), "queue_id": entry.queue}
    del values["due_at"], values["chosen_queue_id"]
    return {name: word(value) for name, value in values.items() if value}


@asynccontextmanager
async def _opened(settings: Settings) -> AsyncIterator[tuple[Lane, Outbox]]:
    async with Lane(settings.dsn, name="receiver-outbox") as lane:
        rows = Outbox(lane, settings.credentials.queue_id)
        if not await rows.is_readable():
            fail("the table receiver_outbox is missing, or the account may not read it; run: receiver migrate", FAILURE)
        yield lane, rows


def _require_one(keys: Sequence[str], *, everything: bool) -> None:
    if bool(keys) == everything:
        raise click.UsageError("give either KEY or --all")


async def _blocked(settings: Settings, lane: Lane, rows: Outbox, keys: Sequence[str]) -> list[Flow]:
    """Return the flows of this queue's blocked rows with these keys."""
    own = {
        (one.key, one.queue_id)
        for one in await rows.without_other_queues(await rows.find_by_keys(*keys))
        if one.state == RowState.BLOCKED
    }
    flows = await FlowReader(lane, settings.credentials.queue_id).of_keys([key for key, _ in own])
    return [one for one in flows if (one.join.key, one.join.queue_id) in own]


async def _decide(
    settings: Settings,
    lane: Lane,
    change: Callable[[Sequence[OutboxEntry]], Awaitable[int]],
    done: str,
    keys: Sequence[str],
    *,
    decided: Sequence[str | None],
) -> None:
    """Change the open rows with these keys, or without keys all refused ones. Those in `decided` were blocked."""
    queue_id = settings.credentials.queue_id
    rows = Outbox(lane, queue_id)
    named = [
        one
        for one in await rows.without_other_queues(await rows.find_by_keys(*keys))
        if one.state in _OPEN and one.key not in decided
    ]
    count = len(decided) + await change(named)
    await repairs.check_soon(lane, keys, queue_id)
    if not keys:
        async for page in rows.pages(RowState.REFUSED, before=await rows.now()):  # they can be refused again meanwhile
            own = await rows.without_other_queues(page)
            count += await change(own)
            await repairs.check_soon(lane, [one.key for one in own], queue_id)
    write_lines(f"{done}={count}")
    if unknown := sorted(set(keys) - {one.key for one in named} - set(decided)):
        fail(f"no refused, waiting or blocked task of this queue has the key {printable(', '.join(unknown))}", FAILURE)
