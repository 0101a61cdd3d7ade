"""`receiver outbox`: list the tasks that have not been submitted to Orbit yet, and retry or discard them.

A row is "open" while it is waiting to be submitted or was refused.
"""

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
from receiver.core.command.run import EXIT_FAILURE, fail, print_stderr, with_settings
from receiver.core.records.outbox.replayed import DOUBTFUL_ARGUMENTS
from receiver.core.records.outbox.rows import Outbox
from receiver.core.records.outbox.states import KEY_REUSED, OTHER_ARGUMENTS, RowState
from receiver.core.settings import load_settings
from receiver.flows import repairs
from receiver.flows.problems import add_flow_progress
from receiver.flows.reading import Flow, FlowReader

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Sequence

    from orbit.terminal.lines import Members
    from receiver.core.records.outbox.rows import OutboxEntry
    from receiver.core.settings import Settings

_OPEN_STATES: Final = (RowState.REFUSED, RowState.WAITING)
_SKIPPED: Final = (
    "skipped {keys}: Orbit has earlier tasks with these keys, and a retry accepts those in place of the new work; or"
    " they are reruns whose arguments may name other rows. Read `receiver outbox list`, and decide about each"
    " by its key"
)
_CANNOT_START_CHORD: Final = (
    "{key} is the callback of a chord, which needs the values of all members. Repeat those that have failed with"
    " `orbit task retry`, or give the callback up with `receiver outbox discard`. To see them, run:"
    " receiver show task {option}"
)


@with_settings(load_settings)
async def list_entries(settings: Settings, *, everything: bool, as_json: bool) -> None:
    """Print the open and the blocked rows, or with `everything` all rows."""
    printer = Printer(as_json, ("key", "state", "reason"))
    async with _open_outbox(settings) as (lane, outbox):
        flows = FlowReader(lane, settings.credentials.queue_id)
        # Whenever a worker checks a blocked row, that row moves to a later page, where it would be listed again.
        seen_blocked: set[tuple[str, str]] = set()
        with printer.table(nothing="no tasks wait in the outbox"):
            states = RowState if everything else (*_OPEN_STATES, RowState.BLOCKED)
            async for page in outbox.pages(*states):
                unseen = [row for row in page if (row.key, row.queue_id) not in seen_blocked]
                seen_blocked.update((row.key, row.queue_id) for row in unseen if row.state == RowState.BLOCKED)
                for entry in await add_flow_progress(flows, unseen):
                    printer.members(outbox_fields(entry._replace(reason=entry.reason and as_typed(entry.reason))))


@with_settings(load_settings)
async def retry(settings: Settings, keys: Sequence[str], *, everything: bool, to_this_queue: bool) -> None:
    """Have refused rows submitted again, and start the blocked tasks among `keys` without further waiting.

    With `to_this_queue`, rows that name no queue are assigned to the queue of the credentials. A chord's callback
    cannot be started early, because it needs the values of all members.
    """
    _require_keys_or_all(keys, everything=everything)
    async with _open_outbox(settings) as (lane, outbox):
        blocked = await _find_blocked_flows(settings, lane, outbox, keys)
        if chord := next((flow for flow in blocked if flow.join.is_chord), None):
            fail(
                printable(_CANNOT_START_CHORD.format(key=chord.join.key, option=option("--key", chord.join.key or ""))),
                EXIT_FAILURE,
            )
        started_keys = [flow.join.key for flow in blocked if await repairs.start(lane, flow.join)]
        change = partial(outbox.retry, to_this_queue=to_this_queue)
        await _change_open_rows(
            settings, lane, change, "retried", keys, handled_keys=started_keys, needs_key=_needs_own_decision
        )


@with_settings(load_settings)
async def discard(settings: Settings, keys: Sequence[str], *, everything: bool) -> None:
    """Discard open rows, and the blocked ones among `keys`."""
    _require_keys_or_all(keys, everything=everything)
    async with _open_outbox(settings) as (lane, outbox):
        blocked = await _find_blocked_flows(settings, lane, outbox, keys)
        discarded_keys = [flow.join.key for flow in blocked if await repairs.discard(lane, flow.join)]
        if any(row.state == RowState.WAITING for row in await outbox.find_by_keys(*keys)):
            print_stderr("a waiting task may already have reached Orbit; to find out, run: orbit task show --key KEY")
        await _change_open_rows(settings, lane, outbox.discard, "discarded", keys, handled_keys=discarded_keys)


@with_settings(load_settings)
async def resubmit(settings: Settings) -> None:
    """Have all submitted rows that have no stored result submitted again.

    This is for a restore of Orbit's database, which may have lost tasks. Orbit recognises those that it still has.
    """
    async with _open_outbox(settings) as (_, outbox):
        write_lines(f"resubmitted={await outbox.resubmit()}")


def outbox_fields(entry: OutboxEntry) -> Members:
    """Return the fields that are printed for a row of the outbox."""
    values = entry._asdict() | {"created_at": format_time(entry.created_at), "queue_id": entry.queue}
    del values["due_at"], values["chosen_queue_id"]
    return {name: word(value) for name, value in values.items() if value}


@asynccontextmanager
async def _open_outbox(settings: Settings) -> AsyncIterator[tuple[Lane, Outbox]]:
    async with Lane(settings.dsn, name="receiver-outbox") as lane:
        yield lane, Outbox(lane, settings.credentials.queue_id)


def _needs_own_decision(entry: OutboxEntry) -> bool:
    return entry.reason in {KEY_REUSED, OTHER_ARGUMENTS} or (entry.reason or "").endswith(DOUBTFUL_ARGUMENTS)


def _require_keys_or_all(keys: Sequence[str], *, everything: bool) -> None:
    if bool(keys) == everything:
        raise click.UsageError("give either KEY or --all")


async def _find_blocked_flows(settings: Settings, lane: Lane, outbox: Outbox, keys: Sequence[str]) -> list[Flow]:
    rows = await outbox.without_other_queues(await outbox.find_by_keys(*keys))
    blocked = {(row.key, row.queue_id) for row in rows if row.state == RowState.BLOCKED}
    flows = await FlowReader(lane, settings.credentials.queue_id).of_keys([key for key, _ in blocked])
    return [flow for flow in flows if (flow.join.key, flow.join.queue_id) in blocked]


async def _change_open_rows(
    settings: Settings,
    lane: Lane,
    change: Callable[[Sequence[OutboxEntry]], Awaitable[int]],
    count_label: str,
    keys: Sequence[str],
    *,
    handled_keys: Sequence[str | None],
    needs_key: Callable[[OutboxEntry], bool] = lambda _: False,
) -> None:
    """Apply `change` to the open rows with these keys, or to all refused rows if there are no keys.

    `handled_keys` are the blocked rows that the caller has already dealt with; they count as changed. The total is
    printed as `count_label`. Exits with 1 if a key matches no row, or a row is skipped because it `needs_key`.
    """
    queue_id = settings.credentials.queue_id
    outbox = Outbox(lane, queue_id)
    named_rows = [
        row
        for row in await outbox.without_other_queues(await outbox.find_by_keys(*keys))
        if row.state in _OPEN_STATES and row.key not in handled_keys
    ]
    count = len(handled_keys) + await change(named_rows)
    # Blocked tasks may wait for these keys. No result tells them of an operator's change, so have them checked soon.
    await repairs.check_soon(lane, keys, queue_id)
    skipped_keys: list[str] = []
    if not keys:
        # A retried row can be refused again while this runs, so only those from before now are taken.
        async for page in outbox.pages(RowState.REFUSED, before=await outbox.now()):
            own_rows = await outbox.without_other_queues(page)
            skipped_keys += [row.key for row in own_rows if needs_key(row)]
            count += await change([row for row in own_rows if not needs_key(row)])
            await repairs.check_soon(lane, [row.key for row in own_rows], queue_id)
    write_lines(f"{count_label}={count}")
    if skipped_keys:
        fail(_SKIPPED.format(keys=printable(", ".join(skipped_keys))), EXIT_FAILURE)
    if unknown_keys := sorted(set(keys) - {row.key for row in named_rows} - set(handled_keys)):
        fail(
            f"no refused, waiting or blocked task of this queue has the key {printable(', '.join(unknown_keys))}",
            EXIT_FAILURE,
        )
