"""Shared helpers of the commands that inspect stored events: `show`, `tail`, `quarantine` and others.

The commands must also work while Orbit is unavailable, so what only Orbit knows is added if possible
(`try_orbit_request`).
"""

from __future__ import annotations

from contextlib import asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING, Final, NoReturn, TypeVar

import msgspec

from orbit.mysql.lane import Lane
from orbit.protocol.celery import continuation_in
from orbit.protocol.errors import InvalidJSON
from orbit.protocol.json import strict
from orbit.protocol.json.values import format_time
from orbit.runtime.advice import as_typed
from orbit.sdk import OrbitClient, OrbitError
from orbit.sdk.task_ids import NamedTask, as_orbit_id, has_orbit_form, history_of
from orbit.terminal.lines import printable, word
from receiver.core.command.orbit_access import get_orbit_variables_async
from receiver.core.command.run import EXIT_FAILURE, EXIT_USAGE, fail, print_stderr
from receiver.core.fatal_errors import explain_error
from receiver.core.handler.call import HANDLER_VARIABLE
from receiver.core.quarantine.rows import Quarantine
from receiver.core.records.quarantine import QuarantineState
from receiver.core.records.queries import CALL_TIMEOUT_S, Queries
from receiver.core.restore.deliveries import discarded_in_orbit
from receiver.core.settings import SETTINGS_ERRORS, load_consume_settings
from receiver.core.setup import StartRefused
from receiver.core.setup.node import check_node
from receiver.core.setup.subscribe import with_subscription

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Collection

    from orbit.protocol.http.celery import CeleryHistory
    from orbit.terminal.lines import Members
    from receiver.core.quarantine.rows import QuarantineEntry
    from receiver.core.records.queries import StoredEvent
    from receiver.core.settings import Settings

LEADING_EVENT_FIELDS: Final = (
    "accepted_at",
    "outcome",
    "event_type",
    "task_id",
    "task_version",
    "event_id",
    "error_code",
    "key",
    "handler",
)
"""The fields of an event that are printed first, in this order."""

ID_IN_TEXT_FIELD: Final = "event_id_in_text"
"""The field for the event id in the stored text. It is only shown if it differs from the row's id, because somebody has
changed or copied the row."""

T = TypeVar("T")


@asynccontextmanager
async def open_tables(settings: Settings) -> AsyncIterator[tuple[Queries, Quarantine]]:
    """Connect to the database. Yield the queries of the inbox, and the quarantine."""
    async with Lane(settings.dsn, name="receiver-queries") as lane:
        yield Queries(lane, **settings.scope, budget_s=CALL_TIMEOUT_S), Quarantine(lane, **settings.scope)


async def try_orbit_request(request: Callable[[OrbitClient, str], Awaitable[T]], failure_message: str) -> T | None:
    """Call `request` with a client and the id of this receiver's subscription in Orbit, and return its result.

    If Orbit is not configured or cannot be started, or the call fails, print `failure_message` with the reason, and
    return None.
    """
    try:
        # Leave out RECEIVER_HANDLER, because loading the settings would import the user's result handler that it names.
        variables = {
            name: value for name, value in (await get_orbit_variables_async()).items() if name != HANDLER_VARIABLE
        }
        settings = load_consume_settings(variables)
        async with OrbitClient(settings.url, settings.credentials) as client:
            await check_node(client)
            return await request(client, (await with_subscription(settings, client)).subscription_id)
    except (OrbitError, StartRefused, *SETTINGS_ERRORS) as error:
        print_stderr(f"{failure_message}: {explain_error(error)}")
        return None


async def find_orbit_discards(delivery_ids: Collection[str]) -> set[str]:
    """Return those of the deliveries that were discarded in Orbit.

    The quarantine may not know this yet, because it takes a running receiver to copy Orbit's discards into it.
    """
    failure_message = "it is not known whether events were discarded in Orbit"
    discarded = (
        await try_orbit_request(partial(discarded_in_orbit, among=delivery_ids), failure_message)
        if delivery_ids
        else None
    )
    return discarded or set()


async def apply_orbit_discards(entries: list[QuarantineEntry]) -> list[QuarantineEntry]:
    """Return the entries, with the state DISCARDED for each open one whose delivery was discarded in Orbit."""
    discarded = await find_orbit_discards(
        [entry.delivery_id for entry in entries if entry.state is QuarantineState.OPEN]
    )
    return [
        entry._replace(state=QuarantineState.DISCARDED) if entry.delivery_id in discarded else entry
        for entry in entries
    ]


async def fetch_celery_history(id_text: str) -> CeleryHistory | None:
    """Return the tasks with this Celery id, or None if Orbit has none or cannot be asked.

    The receiver's own tables have no index of Celery's ids.
    """
    return await try_orbit_request(
        lambda client, _: history_of(client, id_text), "Orbit cannot be asked for Celery's ids"
    )


def resolve_task(id_text: str, history: CeleryHistory | None) -> NamedTask:
    """Return the task that a user's text names. Exit if there is none.

    `history` has Orbit's tasks with this Celery id, of which a task that was retried has several, and the newest is
    returned. Without a history, the text must be Orbit's own id.
    """
    if history is not None:
        return NamedTask(history.tasks[-1].task_id, history)
    if (task_id := as_orbit_id(id_text)) is None:
        fail(f"no task with Celery's id {printable(id_text)} was found", EXIT_USAGE)
    return NamedTask(task_id)


async def resolve_task_id(id_text: str) -> str:
    """Return Orbit's id for a task that the user has named by Orbit's or Celery's id.

    An id in Orbit's own format is not looked up, because a repair may have to work without Orbit.
    """
    return (
        id_text.lower()
        if has_orbit_form(id_text)
        else resolve_task(id_text, await fetch_celery_history(id_text)).task_id
    )


def event_fields(stored: StoredEvent) -> Members:
    """Return the fields to print for a stored event. `event_id` comes from the row, not from the text."""
    event_id = word(stored.event_id)
    row_fields = {
        "event_id": event_id,
        "accepted_at": word(format_time(stored.accepted_at)),
        "outcome": word("applied" if stored.applied else "stale"),
    }
    if damage := damage_field("event", stored.event, is_object=True):
        return row_fields | damage
    event = msgspec.json.decode(stored.event, type=dict[str, msgspec.Raw])
    id_in_text = event.get("event_id", msgspec.Raw(b"null"))
    # After an attempt with an unknown effect, a worker can only report Celery's retry to Orbit as a success, although
    # the task has neither succeeded nor failed. `cause` shows what such a result stands for.
    if cause := continuation_in(bytes(event.get("result", b"")).decode()):
        row_fields["cause"] = word(cause)
    return event | ({} if bytes(id_in_text) == bytes(event_id) else {ID_IN_TEXT_FIELD: id_in_text}) | row_fields


def json_field(name: str, text: str) -> Members:
    """Return stored JSON as the field `name`, or the field `damage` if the JSON cannot be read."""
    return damage_field(name, text) or {name: msgspec.Raw(text.encode())}


def damage_field(name: str, text: str, *, is_object: bool = False) -> Members:
    """Return the field `damage`, with the reason, if a stored text cannot be read. Otherwise, return no field."""
    data = text.encode()
    try:
        if isinstance(strict.parse(data, max_bytes=len(data)), dict) or not is_object:
            return {}
        reason = "it is not an object"
    except InvalidJSON as error:
        reason = f"{error.reason} at byte {error.offset} of {len(data)}"
    return {"damage": word(as_typed(f"the stored {name} is cut off or changed: {reason}; run: receiver verify"))}


def exit_not_found(settings: Settings, subject: str, *, is_known: bool = False) -> NoReturn:
    """Exit with 1, because no result is stored. `is_known` says that something else about `subject` was printed."""
    phrase = "has stored no result of" if is_known else "has nothing about"
    fail(f"{settings.consumer_name} {phrase} {subject} of queue {settings.credentials.queue_id}", EXIT_FAILURE)
