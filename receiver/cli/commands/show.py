"""`receiver show event`: print one stored event."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from orbit.terminal.lines import shown, word
from orbit.terminal.printer import Printer
from receiver.core.command.inspection import (
    ID_IN_TEXT_FIELD,
    LEADING_EVENT_FIELDS,
    event_fields,
    exit_not_found,
    open_tables,
)
from receiver.core.command.run import print_stderr, with_settings
from receiver.core.records.body import BodyState, classify_body
from receiver.core.settings import load_settings

if TYPE_CHECKING:
    from receiver.core.settings import Settings


@with_settings(load_settings)
async def show_event(settings: Settings, event_id: str, *, show_result: bool, as_json: bool) -> None:
    """Print a stored event, and whether it is intact.

    It is not intact if its stored text has changed since it arrived, as its digest shows, or names another event. A
    text that was shortened by the removal of old data counts as intact, and gets the field `pruned`.
    """
    async with open_tables(settings) as (queries, _):
        if (stored := await queries.event(event_id)) is None:
            exit_not_found(settings, f"event {event_id}")
    body_state = classify_body(stored.event, stored.sha256)
    fields = event_fields(stored) | {"sha256": word(stored.sha256)}
    if ID_IN_TEXT_FIELD in fields:
        print_stderr("the row and its text have different ids; see event_foreign in docs/reference/stored-events.md")
    intact = body_state is not BodyState.CHANGED and ID_IN_TEXT_FIELD not in fields
    flags = {"intact": intact} | ({"pruned": True} if body_state is BodyState.PRUNED else {})
    fields |= {name: msgspec.Raw(msgspec.json.encode(value)) for name, value in flags.items()}
    Printer(as_json).members(shown(fields, first=LEADING_EVENT_FIELDS, documents={"result"} if show_result else ()))
