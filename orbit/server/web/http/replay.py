"""The operations that read a subscription's frozen events again."""

from __future__ import annotations

from typing import Final

from orbit.protocol.errors import ErrorCode
from orbit.protocol.http.permissions import Permission
from orbit.protocol.http.replay import (
    EndGap,
    EventTexts,
    ReadEvents,
    RecordedEvents,
    RecordEvents,
    RemovedEvents,
    ReplayPage,
    ReplaySource,
)
from orbit.protocol.http.tasks import Subscription
from orbit.protocol.json.values import parse_id, parse_time
from orbit.server.services.events import closing, recording, replay
from orbit.server.web.http.endpoint import Endpoint, Query

_QUERY: Final = (
    Query.choice(
        "source",
        ReplaySource,
        "Acknowledged events (the default), all since the subscription, its gap, those of ended gaps, or with"
        " tasks:read earlier ones.",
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
        handler=lambda call: replay.list_page(call.platform, call.caller, call.id, replay.ReplayQuery(**call.query)),
        response=ReplayPage,
        query=_QUERY,
    ),
    Endpoint(
        method="POST",
        path="/v1/subscriptions/{subscription_id}/events/read",
        name="readEvents",
        summary="Read the frozen texts of events. No delivery changes.",
        description="The answer has up to 768 KiB.",
        permission=Permission.EVENTS_CONSUME,
        handler=lambda call: replay.read(call.platform, call.caller, call.id, call.request.event_ids),
        request=ReadEvents,
        response=EventTexts,
    ),
    Endpoint(
        method="POST",
        path="/v1/subscriptions/{subscription_id}/events/record",
        name="recordEvents",
        summary="Record without a lease that events are owed, stored or given up.",
        description="The SDK's `record_events` describes the states. DISCARDED also needs events:manage.",
        permission=Permission.EVENTS_CONSUME,
        handler=lambda call: recording.record(call.platform, call.caller, call.id, call.request),
        request=RecordEvents,
        response=RecordedEvents,
        errors=frozenset({ErrorCode.STATE_CONFLICT}),
    ),
    Endpoint(
        method="POST",
        path="/v1/subscriptions/{subscription_id}/gap/end",
        name="endGap",
        summary="Stop listing the events that the subscription has missed.",
        description="The number 0 stands for those from before its creation. Giving them up also needs events:manage.",
        permission=Permission.EVENTS_CONSUME,
        handler=lambda call: closing.end_gap(call.platform, call.caller, call.id, call.request),
        request=EndGap,
        response=Subscription,
    ),
    Endpoint(
        method="GET",
        path="/v1/subscriptions/{subscription_id}/removed",
        name="listRemoved",
        summary="List the last acknowledged events that retention has removed.",
        permission=Permission.EVENTS_READ,
        handler=lambda call: replay.removed(call.platform, call.caller, call.id),
        response=RemovedEvents,
    ),
)
