"""`receiver quarantine`: list refused events, and have them delivered again or discarded.

Orbit keeps sending the delivery of a refused event until it is EXPIRED. So most commands here change both the table and
the delivery in Orbit.

A delivery can also be discarded directly in Orbit, which the table only learns from a running receiver. So the commands
ask Orbit, and treat such rows as DISCARDED.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING, Final

import click
import msgspec

from orbit.mysql.lane import Lane
from orbit.protocol.json.values import format_time
from orbit.runtime.advice import as_typed
from orbit.runtime.output import write_lines
from orbit.sdk import (
    DeliveryState,
    OrbitClient,
    OrbitError,
)
from orbit.terminal.lines import members, printable, shown, word
from orbit.terminal.printer import Printer
from orbit.terminal.shell import option
from receiver.core.command.inspection import (
    apply_orbit_discards,
    damage_field,
    find_orbit_discards,
    json_field,
    open_tables,
    try_orbit_request,
)
from receiver.core.command.run import EXIT_FAILURE, fail, print_stderr, with_settings
from receiver.core.fatal_errors import explain_error
from receiver.core.inbox.outcome import Outcome
from receiver.core.observe.failed import is_left_to_quarantine
from receiver.core.quarantine.failure import NOT_KEPT, Failure
from receiver.core.quarantine.refusal import DISCARDED, differing_members
from receiver.core.quarantine.rows import Quarantine
from receiver.core.quarantine.selection import selects
from receiver.core.records.body import BodyState, classify_body
from receiver.core.records.quarantine import MAX_EVENTS, QuarantineState
from receiver.core.repair import redelivery, reports, results
from receiver.core.repair.discards import discard_events
from receiver.core.restore.deliveries import (
    fetch_events,
    find_deliveries,
    list_deliveries_in_state,
    list_tried_deliveries,
)
from receiver.core.settings import load_consume_settings, load_settings
from receiver.core.setup.binding import require_bound_database
from receiver.core.setup.node import check_node
from receiver.core.setup.startup import check_essentials

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Sequence

    from orbit.sdk import DeliveryRecord
    from orbit.terminal.lines import Members
    from receiver.core.quarantine.rows import QuarantineEntry
    from receiver.core.settings import ConsumeSettings, Settings

_ROW_CHANGED: Final = "the stored row was changed after it arrived; run: receiver verify"
_HOW_TO_FINISH_DISCARD: Final = (
    "the receiver will not store what is marked here. To finish, use the permission events:manage. If a replay has"
    " refused the results, repeat this command, and otherwise run: receiver quarantine discard --cause discarded"
)
_ONLY_QUARANTINED: Final = (
    "nothing was discarded, because the results with this cause have no failed delivery, as after a replay; give their"
    " ids instead, which are in: receiver quarantine list"
)
_DISCARD_RETRY_S: Final = 5
"""For how many seconds a discard is retried, because Orbit cannot discard a delivery while a consumer has it."""
_CAUSES_SUGGESTED: Final = 8


@with_settings(load_settings)
async def list_entries(settings: Settings, *, everything: bool, as_json: bool) -> None:
    """Print the open rows, or all."""
    printer = Printer(as_json, ("key", "delivery_id", "cause", "handler"))
    async with open_tables(settings) as (_, quarantine):
        entries = await apply_orbit_discards(await quarantine.list_entries())
    with printer.table(nothing="there are no refused events"):
        for entry in entries:
            if everything or entry.state is QuarantineState.OPEN:
                fields = _entry_fields(entry) | {"cause": word(entry.cause)}
                if printer.for_people:
                    del fields["reason"]  # the cause begins with it
                printer.members(fields)


@with_settings(load_settings)
async def show(settings: Settings, delivery_id: str, *, show_event: bool, show_error: bool, as_json: bool) -> None:
    """Print one row, with the names of the JSON members in which its event differs from the stored one."""
    async with open_tables(settings) as (queries, quarantine):
        if (row := await quarantine.read(delivery_id)) is None:
            fail(unknown_delivery_message(delivery_id), EXIT_FAILURE)
        entry, text = row
        failure = await quarantine.read_failure(delivery_id) if show_error else None
        fields = _entry_fields(*await apply_orbit_discards([entry]))
        if entry.recorded_event_id is not None:
            stored = await queries.event(entry.recorded_event_id)
            if stored is not None:
                fields |= (
                    damage_field("event", stored.event, is_object=True)
                    or damage_field("refused event", text, is_object=True)
                    or {"different_members": msgspec.Raw(msgspec.json.encode(differing_members(stored.event, text)))}
                )
                if classify_body(stored.event, stored.sha256) is BodyState.CHANGED:
                    fields["detail"] = word(as_typed(_ROW_CHANGED))
    # These come last, because scripts rely on the positions of the other fields.
    trailing_fields = {name: fields.pop(name) for name in ("key", "handler") if name in fields}
    fields |= (json_field("event", text) if show_event else {}) | trailing_fields
    _print_with_failure(Printer(as_json), fields, failure)
    if show_error and failure is None:
        print_stderr(NOT_KEPT if entry.reason is Outcome.HANDLER_FAILED else "no handler has failed for this event")


def _print_with_failure(printer: Printer, fields: Members, failure: Failure | None) -> None:
    if failure is None:
        printer.members(fields)
    elif printer.for_people:
        printer.members(fields | {"message": word(failure.message)})
        write_lines("", *map(printable, failure.traceback.split("\n")))
    else:
        printer.members(fields | {"message": word(failure.message), "traceback": word(failure.traceback)})


@with_settings(load_consume_settings)
async def redeliver(settings: ConsumeSettings, cause: str | None, attempts: int) -> None:
    """Have Orbit send the failed deliveries again, except the discarded ones."""
    async with open_tables(settings) as (_, quarantine), OrbitClient(settings.url, settings.credentials) as client:
        discarded = await quarantine.discarded_event_ids()
        # Read before and after Orbit's list, so that an event that is refused or stored meanwhile is not counted.
        open_ids = await quarantine.open_delivery_ids()
        tried = await list_tried_deliveries(client, settings.subscription_id)
        if left_ids := open_ids - {delivery.delivery_id for delivery in tried}:
            left_ids -= await _find_still_sent(client, settings.subscription_id, left_ids)
            left_ids &= await quarantine.open_delivery_ids()
        last_causes = await _read_last_causes(quarantine)
        chosen = [
            delivery
            for delivery in tried
            if delivery.event_id not in discarded
            and (
                cause is None
                or selects(cause, delivery.cause or None)
                or selects(cause, last_causes.get(delivery.event_id))
            )
        ]
        if cause is not None and not chosen:
            await _require_known_cause(cause, quarantine, tried)
        waiting, granted = await redelivery.redeliver(client, settings.subscription_id, chosen, attempts)
    if left_ids := left_ids.difference(await find_orbit_discards(sorted(left_ids))):
        print_stderr(
            f"refused results that have no failed delivery to repeat, as after a replay: {len(left_ids)};"
            " to store them, run: receiver quarantine retry --all"
        )
    if cause is not None and not (waiting or granted):
        print_stderr("no result with this cause waits for another attempt; `receiver status` has the causes")
    write_lines(f"waiting={waiting} expired={granted}")


async def _find_still_sent(client: OrbitClient, subscription_id: str, delivery_ids: Collection[str]) -> set[str]:
    """Ask by id, because a delivery that is being retried can slip between the lists by state."""
    deliveries = await find_deliveries(client, subscription_id, sorted(delivery_ids))
    return {delivery.delivery_id for delivery in deliveries if not is_left_to_quarantine(delivery)}


@with_settings(load_settings)
async def discard(settings: Settings, delivery_ids: Sequence[str], cause: str | None, *, strict: bool) -> None:
    """Discard the chosen events, first in the quarantine and then in Orbit.

    A discarded event is not stored, unless an operator runs `retry --include-discarded`. If only Orbit's part fails,
    that is a warning, or with `strict` an exit code of 1.
    """
    require_ids_or_option(delivery_ids, cause is not None, "--cause")
    async with Lane(settings.dsn, name="receiver-quarantine") as lane:
        await check_essentials(lane)
        check_binding = partial(require_bound_database, lane=lane, scope=settings.scope)
        await try_orbit_request(check_binding, "Orbit does not say whether this is the receiver's database")
        quarantine = Quarantine(lane, **settings.scope)
        await discard_events(quarantine, *delivery_ids)  # first, so that it takes effect even if Orbit fails
        known_ids = set(await quarantine.read_states(delivery_ids))
        # Only Orbit can select by cause. It also knows the deliveries that have no row, as when the quarantine was
        # full.
        if cause is not None or known_ids != set(delivery_ids):
            discard_failed = partial(
                _discard_failed_deliveries, quarantine=quarantine, delivery_ids=delivery_ids, cause=cause
            )
            failed_ids = await try_orbit_request(discard_failed, "Orbit does not say which results have failed")
            if failed_ids is None and cause is not None:
                raise SystemExit(EXIT_FAILURE)
            known_ids.update(failed_ids or ())
        orbit_problem = await _discard_in_orbit(settings, quarantine, sorted(known_ids))
        if not orbit_problem and known_ids:
            report = partial(reports.report_discarded, quarantine=quarantine, delivery_ids=sorted(known_ids))
            if await try_orbit_request(report, "Orbit may still expect a result that a replay has refused") is False:
                print_stderr(reports.ONLY_DISCARDED_HERE)
        states = await quarantine.read_states(known_ids)
        if cause is not None and not known_ids and await _has_open_entry(quarantine, cause):
            fail(_ONLY_QUARANTINED, EXIT_FAILURE)
    for delivery_id in ids_in_state(QuarantineState.STORED, states):
        print_stderr(f"the result of delivery {delivery_id} is already stored, and a discard does not undo that")
    if cause is not None:
        write_lines(f"discarded={len(known_ids)}")
    elif not orbit_problem:
        # This goes to stderr, because scripts rely on an empty stdout when ids are given.
        for delivery_id in ids_in_state(QuarantineState.DISCARDED, states):
            print_stderr(f"the result of delivery {delivery_id} is discarded")
    problems = [unknown_delivery_message(delivery_id) for delivery_id in set(delivery_ids) - known_ids]
    if orbit_problem and strict:
        problems.append(orbit_problem)
    elif orbit_problem:
        print_stderr(orbit_problem)
    if problems:
        fail("; ".join(problems), EXIT_FAILURE)


@with_settings(load_consume_settings)
async def expired(settings: ConsumeSettings, *, as_json: bool) -> None:
    """Print the expired deliveries, with what the quarantine knows of them."""
    leading_fields = ("delivery_id", "attempts", "quarantine", "reason", "event_id", "updated_at")
    printer = Printer(as_json, ("key", "delivery_id", "handler", *leading_fields))
    async with open_tables(settings) as (_, quarantine), OrbitClient(settings.url, settings.credentials) as client:
        deliveries = await list_deliveries_in_state(client, settings.subscription_id, DeliveryState.EXPIRED)
        rows = await quarantine.list_entries() if deliveries else []
        details_by_event = {
            row.event_id: {"quarantine": row.state, "reason": row.reason, "key": row.key, "handler": row.handler}
            for row in rows
        }
        unknown_event_ids = [delivery.event_id for delivery in deliveries if delivery.event_id not in details_by_event]
        async for event in fetch_events(client, settings.subscription_id, unknown_event_ids):
            details_by_event[event.event_id] = {"key": event.key, "handler": event.handler}
    with printer.table(nothing="there are no expired deliveries"):
        for delivery in deliveries:
            details = details_by_event.get(delivery.event_id, {})
            fields = {name: word(value) for name, value in details.items() if value}
            printer.members(shown(members(delivery) | fields, first=leading_fields))


@with_settings(load_consume_settings)
async def grant(settings: ConsumeSettings, delivery_ids: Sequence[str], attempts: int, *, everything: bool) -> None:
    """Give expired deliveries more attempts."""
    require_ids_or_option(delivery_ids, everything, "--all")
    async with OrbitClient(settings.url, settings.credentials) as client:
        if everything:
            deliveries = await list_deliveries_in_state(client, settings.subscription_id, DeliveryState.EXPIRED)
            delivery_ids = [delivery.delivery_id for delivery in deliveries]
        granted = await redelivery.grant_attempts(client, delivery_ids, attempts)
    write_lines(f"granted={granted} already_acknowledged={len(delivery_ids) - granted}")


async def _discard_failed_deliveries(
    client: OrbitClient, subscription_id: str, quarantine: Quarantine, delivery_ids: Collection[str], cause: str | None
) -> list[str]:
    """Mark Orbit's failed deliveries as discarded in the quarantine, by id or by cause. Return their ids."""
    causes = await _read_last_causes(quarantine) | dict.fromkeys(await quarantine.discarded_event_ids(), DISCARDED)
    tried = await list_tried_deliveries(client, subscription_id)
    chosen = {
        delivery.delivery_id: delivery
        for delivery in tried
        if delivery.delivery_id in delivery_ids
        or (cause is not None and selects(cause, causes.get(delivery.event_id, delivery.cause or None)))
    }
    if cause is not None and not chosen:
        await _require_known_cause(cause, quarantine, tried)
    await results.add_missing_rows(client, subscription_id, quarantine, chosen.values())
    await discard_events(quarantine, *chosen)
    return list(chosen)


async def _require_known_cause(value: str, quarantine: Quarantine, tried: Iterable[DeliveryRecord]) -> None:
    """Exit with 1 if a value of --cause that has selected nothing is no cause of an earlier failure either.

    The quarantine keeps stored and discarded results. So a command can be repeated, and printed advice can be followed
    after a restart has made it needless.
    """
    entries = await quarantine.list_entries()
    if value == DISCARDED or any(selects(value, entry.cause) for entry in entries):
        return
    discarded = await quarantine.discarded_event_ids()
    by_event = {delivery.event_id: delivery.cause for delivery in tried} | await _read_last_causes(quarantine)
    counts = Counter(cause for event_id, cause in by_event.items() if cause and event_id not in discarded)
    others = " or ".join(option("--cause", cause) for cause, _ in counts.most_common(_CAUSES_SUGGESTED))
    hint = f"the commonest causes are: {others}" if others else "there is no failed result with any cause"
    fail(printable(f"{option('--cause', value)} selects no result; {hint}"), EXIT_FAILURE)


async def _has_open_entry(quarantine: Quarantine, value: str) -> bool:
    entries = [entry for entry in await quarantine.list_open(2 * MAX_EVENTS) if selects(value, entry.cause)]
    return any(entry.state is QuarantineState.OPEN for entry in await apply_orbit_discards(entries))


async def _read_last_causes(quarantine: Quarantine) -> dict[str, str]:
    """Map the events of the open entries to the causes under which `status` counts them."""
    entries = await quarantine.list_open(2 * MAX_EVENTS)
    return {entry.event_id: entry.cause for entry in reversed(entries) if entry.event_id}


async def _discard_in_orbit(settings: Settings, quarantine: Quarantine, delivery_ids: Sequence[str]) -> str | None:
    """Discard in Orbit what the quarantine has already discarded. If that fails, return a message for the user."""
    try:
        async with OrbitClient(settings.url, settings.credentials) as client:
            await check_node(client)
            for attempt in range(1 + _DISCARD_RETRY_S):
                await asyncio.sleep(1 if attempt else 0)
                if not (delivery_ids := await results.discard_in_orbit(client, quarantine, delivery_ids)):
                    return None
    except OrbitError as error:
        return f"Orbit has not discarded all deliveries: {explain_error(error)}; {_HOW_TO_FINISH_DISCARD}"
    return (
        f"Orbit still sends {len(delivery_ids)} of the deliveries, such as {delivery_ids[0]}; {_HOW_TO_FINISH_DISCARD}"
    )


def ids_in_state(state: QuarantineState, states: dict[str, QuarantineState]) -> list[str]:
    return [delivery_id for delivery_id, current_state in states.items() if current_state is state]


def require_ids_or_option(delivery_ids: Sequence[str], has_option: bool, name: str) -> None:
    if bool(delivery_ids) is has_option:
        raise click.UsageError(f"give either the ids of deliveries, or {name}")


def unknown_delivery_message(delivery_id: str) -> str:
    return f"the quarantine has no event of delivery {delivery_id}; to list all, run: receiver quarantine list --all"


def _entry_fields(entry: QuarantineEntry) -> Members:
    """Return the fields that are printed for a row of the quarantine, leaving out those that are None.

    The message of an exception is left out too, because it can have the user's data, as the event can.
    """
    return {
        name: word(format_time(value) if isinstance(value, datetime) else str(value))
        for name, value in entry._asdict().items()
        if value is not None and name not in {"message", "retry", "is_retry_requested", "is_unknown_type"}
    }
