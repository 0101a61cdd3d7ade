"""`receiver quarantine`: look at refused events, try them again, and let Orbit deliver them again."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any, Final

import click
import msgspec

from orbit.mysql.lane import Lane
from orbit.protocol.errors import ErrorCode
from orbit.protocol.json.values import format_time
from orbit.runtime.logs import configure_logging
from orbit.runtime.output import write_lines
from orbit.sdk import HTTPError, Limits, OrbitClient, TransportError, new_operation_key
from orbit.terminal.examples import examples
from orbit.terminal.ids import IdArgument
from orbit.terminal.lines import members, word
from orbit.terminal.printer import Printer, json_option
from receiver.commands.looking import damage, document, looking
from receiver.commands.run import FAILURE, fail, read_settings, run, say
from receiver.consume.run import NOT_AVAILABLE
from receiver.inbox.body import Body, body_of
from receiver.inbox.outcome import EventRefused, HandlerFailed
from receiver.inbox.settle import Undecided
from receiver.inbox.store import Store
from receiver.observe.backlog import PAGE, expired_deliveries
from receiver.quarantine.refusal import different, explain
from receiver.quarantine.retry import retry as apply_again
from receiver.quarantine.rows import Quarantine, State
from receiver.settings import load, load_consume
from receiver.setup.binding import check_binding
from receiver.setup.startup import check_again, check_at_start

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Coroutine, Sequence

    from orbit.terminal.lines import Members
    from receiver.quarantine.rows import Entry
    from receiver.settings import ConsumeSettings, Settings

CHANGED: Final = "the stored row was changed after it arrived; run: receiver verify"

_delivery_ids: Final = click.argument("delivery_ids", metavar="DELIVERY_ID...", nargs=-1, type=IdArgument())


@click.group()
def quarantine() -> None:
    """Look at refused events and try them again.

    The receiver keeps events that conflict with stored ones, invalid events, and those for which your handler failed.
    They are not acknowledged, so Orbit sends them again until their deliveries are EXPIRED. Each is named by the id of
    its delivery.
    """
    configure_logging("WARNING")


@quarantine.command("list")
@click.option("--all", "everything", is_flag=True, help="Also list events that were stored later or discarded.")
@json_option
def list_entries(*, everything: bool, as_json: bool) -> None:
    """List refused events, the last ones first."""
    out = Printer(as_json)

    async def work(settings: Settings) -> None:
        async with _opened(settings) as rows:
            entries = await rows.entries()
        with out.table(nothing="there are no refused events"):
            for entry in entries:
                if everything or entry.state is State.OPEN:
                    out.members(_members(entry))

    run(work(read_settings(load)))


@quarantine.command()
@click.argument("delivery_id", type=IdArgument())
@click.option("--show-event", is_flag=True, help="Also print the event, with its result.")
@json_option
def show(delivery_id: str, *, show_event: bool, as_json: bool) -> None:
    """Show a refused event, and how it differs from the stored one.

    `different_members` has the names of the members that are not the same in both.
    """

    async def work(settings: Settings) -> Members | None:
        async with _opened(settings) as rows, looking(settings) as look:
            if (found := await rows.read(delivery_id)) is None:
                return None
            entry, text = found
            shown = _members(entry)
            if entry.recorded_event_id is not None:
                stored = await look.event(entry.recorded_event_id)
                if stored is not None:
                    shown |= (
                        damage("event", stored.event, is_object=True)
                        or damage("refused event", text, is_object=True)
                        or {"different_members": msgspec.Raw(msgspec.json.encode(different(stored.event, text)))}
                    )
                    if body_of(stored.event, stored.sha256) is Body.CHANGED:
                        shown["detail"] = word(CHANGED)
        return shown | (document("event", text) if show_event else {})

    found = run(work(read_settings(load)))
    if found is None:
        fail(_unknown(delivery_id), FAILURE)
    Printer(as_json).members(found)


@quarantine.command(epilog=examples("receiver quarantine retry DELIVERY_ID", "receiver quarantine retry --all"))
@_delivery_ids
@click.option("--all", "everything", is_flag=True, help="Try all events that wait for a person, oldest first.")
@json_option
def retry(delivery_ids: Sequence[str], *, everything: bool, as_json: bool) -> None:
    """Store refused events after their cause was removed.

    Each is stored by the same rules and in the same transaction as an event that has just arrived, and your own
    function in RECEIVER_HANDLER is called. This needs the settings of `receiver consume`. An event that is still
    refused stays where it is.

    The exit code is 0 if all events are stored, and 1 otherwise.
    """
    _either(delivery_ids, everything=everything)
    out = Printer(as_json, one_by_one=True)

    async def work(settings: ConsumeSettings) -> tuple[int, int]:
        done = failed = 0
        async with Lane(settings.dsn, name="receiver-retry") as lane:
            await check_at_start(lane)
            await _check_binding(lane, settings)
            store = Store(lane, **settings.for_store)
            async with _opened(settings) as rows:
                for delivery_id in await _chosen(rows, delivery_ids):
                    result = await _try(store, rows, delivery_id)
                    done += "reason" not in result
                    failed += "reason" in result
                    out.members({name: word(value) for name, value in result.items()})
        return done, failed

    configure_logging("ERROR")
    done, failed = run(work(read_settings(load_consume)))
    if done:
        say(
            "if a delivery is EXPIRED, Orbit only gets its acknowledgement after:"
            " receiver quarantine grant DELIVERY_ID --attempts 5"
        )
    if failed:
        raise SystemExit(FAILURE)


@quarantine.command()
@click.argument("delivery_ids", metavar="DELIVERY_ID...", nargs=-1, required=True, type=IdArgument())
@click.option(
    "--delivery",
    "in_orbit",
    is_flag=True,
    help="Also give up the EXPIRED deliveries in Orbit, so that they free their places in the subscription's window."
    " Needs the permission events:manage.",
)
def discard(delivery_ids: Sequence[str], *, in_orbit: bool) -> None:
    """Mark refused events as not needed.

    They are not listed and not counted any more. Nothing is deleted.
    """

    async def work(settings: Settings) -> list[str]:
        async with _opened(settings, checked=True) as rows:
            problems = [_unknown(one) for one in delivery_ids if not await rows.discard(one)]
        if in_orbit and not problems:
            async with OrbitClient(settings.url, settings.credentials) as client:
                problems = [
                    f"Orbit still sends delivery {one}; discard it again when it is EXPIRED"
                    for one in delivery_ids
                    if not await _settled(client.discard_delivery(one))
                ]
        return problems

    if problems := run(work(read_settings(load))):
        fail("; ".join(problems), FAILURE)


@quarantine.command()
@json_option
def expired(*, as_json: bool) -> None:
    """List deliveries that Orbit has given up, oldest first.

    They have no attempts left. `quarantine` says what the receiver knows about the event; without it, the event was not
    refused, and the receiver's log has the reason.
    """
    out = Printer(as_json, ("delivery_id", "attempts", "quarantine", "reason", "event_id", "updated_at"))

    async def work(settings: ConsumeSettings) -> None:
        async with _opened(settings) as rows, OrbitClient(settings.url, settings.credentials) as client:
            deliveries = await expired_deliveries(client, settings.subscription_id)
            known = {entry.delivery_id: entry for entry in await rows.entries()} if deliveries else {}
        with out.table(nothing="there are no expired deliveries"):
            for delivery in deliveries:
                entry = known.get(delivery.delivery_id)
                said = {} if entry is None else {"quarantine": word(entry.state), "reason": word(entry.reason)}
                out(msgspec.Raw(msgspec.json.encode(members(delivery) | said)))

    run(work(read_settings(load_consume)))


@quarantine.command(
    epilog=examples(
        "receiver quarantine grant DELIVERY_ID --attempts 5", "receiver quarantine grant --all --attempts 5"
    )
)
@_delivery_ids
@click.option("--all", "everything", is_flag=True, help="All deliveries of the subscription that are EXPIRED now.")
@click.option(
    "--attempts", type=click.IntRange(1, Limits().grant_max), required=True, help="Number of additional attempts."
)
def grant(delivery_ids: Sequence[str], attempts: int, *, everything: bool) -> None:
    """Let Orbit send expired deliveries again.

    First remove the reason why they expired. Needs the permission events:manage.
    """
    _either(delivery_ids, everything=everything)

    async def work(settings: ConsumeSettings) -> tuple[int, int]:
        granted = 0
        async with OrbitClient(settings.url, settings.credentials) as client:
            chosen = list(delivery_ids)
            if everything:
                chosen += [one.delivery_id for one in await expired_deliveries(client, settings.subscription_id)]
            for start in range(0, len(chosen), PAGE):
                granting = (client.grant(new_operation_key(), one, attempts) for one in chosen[start : start + PAGE])
                granted += sum(await asyncio.gather(*map(_settled, granting)))
        return granted, len(chosen) - granted

    granted, acknowledged = run(work(read_settings(load_consume)))
    write_lines(f"granted={granted} already_acknowledged={acknowledged}")


@asynccontextmanager
async def _opened(settings: Settings, *, checked: bool = False) -> AsyncIterator[Quarantine]:
    async with Lane(settings.dsn, name="receiver-quarantine") as lane:
        if checked:
            await check_again(lane)
        yield Quarantine(lane, **settings.scope)


async def _check_binding(lane: Lane, settings: ConsumeSettings) -> None:
    try:
        async with OrbitClient(settings.url, settings.credentials) as client:
            await check_binding(client, lane, settings)
    except (TransportError, HTTPError) as error:
        if isinstance(error, HTTPError) and error.status not in NOT_AVAILABLE:
            raise
        # A repair must not wait for Orbit. The events were delivered to this name and database, which has them.
        await check_binding(None, lane, settings)


async def _settled(change: Coroutine[Any, Any, object]) -> bool:
    """Wait for a change in Orbit. Return false if the state of the delivery does not allow it."""
    try:
        await change
    except HTTPError as error:
        if error.code != ErrorCode.STATE_CONFLICT:
            raise
        return False
    return True


async def _chosen(rows: Quarantine, delivery_ids: Sequence[str]) -> Sequence[str]:
    if delivery_ids:
        return delivery_ids
    return [entry.delivery_id for entry in reversed(await rows.entries()) if entry.state is State.OPEN]


async def _try(store: Store, rows: Quarantine, delivery_id: str) -> dict[str, str]:
    """Return the outcome, with a reason if the event is not stored."""
    try:
        applied = await apply_again(store, rows, delivery_id)
    except (EventRefused, Undecided) as error:
        reason = explain(error if isinstance(error, EventRefused) else error.failure)
        todo = "; repair the function" if isinstance(error, HandlerFailed) else ""
        return {"delivery_id": delivery_id, "outcome": error.outcome, "reason": reason + todo}
    if applied is None:
        return {"delivery_id": delivery_id, "outcome": "unknown", "reason": _unknown(delivery_id)}
    return {"delivery_id": delivery_id, "outcome": applied.outcome}


def _either(delivery_ids: Sequence[str], *, everything: bool) -> None:
    if bool(delivery_ids) is everything:
        raise click.UsageError("give either the ids of deliveries, or --all")


def _unknown(delivery_id: str) -> str:
    return f"the quarantine has no event of delivery {delivery_id}; to list all, run: receiver quarantine list --all"


def _members(entry: Entry) -> Members:
    """Return the members without those that have no value. The most important ones come first."""
    said = {
        "delivery_id": entry.delivery_id,
        "reason": entry.reason,
        "state": entry.state,
        "times_seen": str(entry.times_seen),
        "last_seen_at": format_time(entry.last_seen_at),
        "event_id": entry.event_id,
        "task_id": entry.task_id,
        "detail": entry.detail,
        "first_seen_at": format_time(entry.first_seen_at),
        "event_sha256": entry.event_sha256,
        "recorded_event_id": entry.recorded_event_id,
        "recorded_sha256": entry.recorded_sha256,
    }
    return {name: word(value) for name, value in said.items() if value is not None}
