"""The operations that read a subscription's frozen events again."""

from __future__ import annotations

from typing import Final

from orbit.protocol.errors import ErrorCode, InvalidValue
from orbit.protocol.http.replay import EventTexts, ReadEvents, ReplayPage, ReplaySource
from orbit.protocol.json.values import parse_id, parse_time
from orbit.server.services.access import Permission
from orbit.server.services.events import replay
from orbit.server.web.http.endpoint import Answer, Call, Endpoint, Query


async def _list(call: Call) -> Answer:
    wanted = replay.Wanted(**call.query)
    return Answer(await replay.list_page(call.platform, call.caller, call.path["subscription_id"], wanted))


async def _read(call: Call) -> Answer:
    return Answer(await replay.read(call.platform, call.caller, call.path["subscription_id"], call.request.event_ids))


def _source(text: str) -> ReplaySource:
    try:
        return ReplaySource(text)
    except ValueError:
        raise InvalidValue("source", f"must be one of {', '.join(ReplaySource)}") from None


_QUERY: Final = (
    Query(
        name="source",
        description="Acknowledged events (the default), all since the subscription, or with tasks:read earlier ones.",
        schema={"type": "string", "enum": [one.value for one in ReplaySource]},
        parse=_source,
    ),
    Query(
        name="since",
        description="Only events from this time on, in UTC.",
        schema={"type": "string", "format": "date-time"},
        parse=lambda text: parse_time(text, "since").replace(tzinfo=None),
    ),
    Query(
        name="task_id",
        description="Only events of this task.",
        schema={"type": "string", "pattern": "^[0-9a-f]{32}$"},
        parse=lambda text: parse_id(text, "task_id"),
    ),
    Query(name="after", description="The `next` of the previous page.", schema={"type": "string"}, parse=str),
)

REPLAY: Final = (
    Endpoint(
        method="GET",
        path="/v1/subscriptions/{subscription_id}/events",
        name="listReplay",
        summary="List the ids of events that can be replayed, oldest first.",
        permission=Permission.EVENTS_READ,
        handler=_list,
        response=ReplayPage,
        query=_QUERY,
        errors=frozenset({ErrorCode.NOT_FOUND}),
    ),
    Endpoint(
        method="POST",
        path="/v1/subscriptions/{subscription_id}/events/read",
        name="readEvents",
        summary="Read the frozen texts of events. No delivery changes.",
        permission=Permission.EVENTS_CONSUME,
        handler=_read,
        request=ReadEvents,
        response=EventTexts,
        errors=frozenset({ErrorCode.NOT_FOUND}),
    ),
)
