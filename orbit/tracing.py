"""Spans of OpenTelemetry for tasks and events, if this process records traces.

This module never imports OpenTelemetry by itself, because that takes longer than the start of a command. A process that
records traces has imported it before, to set a tracer provider. In every other process, each function here only looks
whether this has happened.

Spans have names, ids, keys and classes of errors. They never have a payload, a result, a secret or an exception's text.
The attributes have the names of OpenTelemetry's semantic conventions for messaging and databases.
"""

from __future__ import annotations

import sys
from contextlib import AbstractContextManager, nullcontext
from functools import lru_cache
from threading import Thread
from typing import TYPE_CHECKING, Final, Self, TypeAlias
from weakref import WeakValueDictionary

from orbit.protocol.trace import TraceContext

if TYPE_CHECKING:
    from collections.abc import Mapping
    from contextvars import Token
    from types import TracebackType

    from opentelemetry import trace
    from opentelemetry.context import Context

    from orbit.protocol.events.event import Event
    from orbit.protocol.worker.assignment import AssignedTask

FLUSH_S: Final = 1.0
"""A collector that does not answer delays the end of a command no longer than this."""

_API: Final = "opentelemetry.trace"
_OFF: Final = nullcontext()
_storing: Final[WeakValueDictionary[str, Span]] = WeakValueDictionary()
"""The open spans of `storage`, by the event's id."""


class Span:
    """An open span. As a context manager, it is the current span inside, and ends with the class of an exception."""

    def __init__(self, span: trace.Span) -> None:
        self._span = span
        self._token: Token[Context] | None = None

    def activate(self) -> None:
        """Make this the current span until the end of the current `contextvars.Context`."""
        from opentelemetry import context, trace  # see the module's docstring

        self._token = context.attach(trace.set_span_in_context(self._span))

    def __enter__(self) -> Self:
        self.activate()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        from opentelemetry import context

        if self._token is not None:
            context.detach(self._token)
        self.end(None if kind is None else kind.__name__)

    def resumed(self) -> AbstractContextManager[object]:
        """Make this the current span inside, in another `contextvars.Context`, and do not end it."""
        from opentelemetry import trace

        return trace.use_span(self._span, record_exception=False, set_status_on_exception=False)

    def note(self, attributes: Mapping[str, str | int]) -> None:
        """Add attributes that were not known at the start."""
        self._span.set_attributes(attributes)

    def end(self, error: str | None = None) -> None:
        """End the span. `error` is a class or a code, and never a text with data."""
        from opentelemetry.trace import StatusCode

        if error is not None:
            self._span.set_attribute("error.type", error)
            self._span.set_status(StatusCode.ERROR)
        self._span.end()


Scope: TypeAlias = AbstractContextManager[Span | None]
"""`with` gives None if the process records no traces."""


def current() -> TraceContext | None:
    """Return the context of the current span, to send it with a task. None if there is none."""
    if _tracer() is None:
        return None
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

    members: dict[str, str] = {}
    TraceContextTextMapPropagator().inject(members)
    return TraceContext.read(**members) if members else None


def submission(queue_id: str, handler: str | None = None) -> Scope:
    """Open the span of a producer that submits one task, or several if `handler` is None."""
    if (tracer := _tracer()) is None:
        return _OFF
    from opentelemetry.trace import SpanKind

    attributes = _messaging("submit", "send", queue_id)
    if handler is not None:
        attributes["orbit.handler"] = handler
    name = "submit" if handler is None else f"submit {handler}"
    return Span(tracer.start_span(name, kind=SpanKind.PRODUCER, attributes=attributes))


def attempt(task: AssignedTask) -> Span | None:
    """Open the span of a task's handler. Its parent is the span that submitted the task."""
    if (tracer := _tracer()) is None:
        return None
    from opentelemetry.trace import SpanKind

    attributes = _messaging("run", "process", task.queue_id) | {
        "messaging.message.id": task.task_id,
        "orbit.handler": task.handler,
        "orbit.attempt_number": task.attempt_number,
    }
    return Span(
        tracer.start_span(f"run {task.handler}", _child_of(task.trace), kind=SpanKind.CONSUMER, attributes=attributes)
    )


def delivery(event: Event, subscription_id: str, parent: TraceContext | None) -> Scope:
    """Open the span of an event's handler. Its parent is the span that submitted the task."""
    if (tracer := _tracer()) is None:
        return _OFF
    from opentelemetry.trace import SpanKind

    attributes = _messaging("handle", "process", event.queue_id) | {
        "messaging.message.id": event.event_id,
        "messaging.message.conversation_id": event.task_id,
        "messaging.destination.subscription.name": subscription_id,
        **_key_of(event),
    }
    return Span(
        tracer.start_span(
            f"handle {event.event_type}", _child_of(parent), kind=SpanKind.CONSUMER, attributes=attributes
        )
    )


def storage(event: Event, *, table: str, consumer_name: str) -> Scope:
    """Open the span of the transaction that stores an event. End it after the COMMIT."""
    if (tracer := _tracer()) is None:
        return _OFF
    from opentelemetry.trace import SpanKind

    attributes = {
        "db.system.name": "mysql",
        "db.operation.name": "INSERT",
        "db.collection.name": table,
        "messaging.system": "orbit",
        "messaging.message.id": event.event_id,
        "messaging.consumer.group.name": consumer_name,
        **_key_of(event),
    }
    span = Span(tracer.start_span(f"INSERT {table}", kind=SpanKind.CLIENT, attributes=attributes))
    _storing[event.event_id] = span
    return span


def within_storage(event: Event) -> AbstractContextManager[object]:
    """Make the span that stores this event the current one, and do not end it.

    Events share a transaction, so code in it can run in the context of another event.
    """
    span = _storing.get(event.event_id)
    return _OFF if span is None else span.resumed()


def flush() -> None:
    """Export the spans that are still in memory, for at most `FLUSH_S`. For a process that ends without `atexit`."""
    if _tracer() is None:
        return
    from opentelemetry import trace

    export = getattr(trace.get_tracer_provider(), "force_flush", None)  # only the providers of an SDK have it
    if export is not None:
        exporting = Thread(target=export, name="last-spans", daemon=True)
        exporting.start()
        exporting.join(FLUSH_S)


def _messaging(name: str, kind: str, queue_id: str) -> dict[str, str | int]:
    return {
        "messaging.system": "orbit",
        "messaging.operation.name": name,
        "messaging.operation.type": kind,
        "messaging.destination.name": queue_id,
    }


def _key_of(event: Event) -> dict[str, str]:
    return {"orbit.key": event.key} if event.key else {}  # some stored events have none


def _child_of(parent: TraceContext | None) -> Context:
    """Return the context for a new span. The span that happens to be current here is not its parent."""
    from opentelemetry import trace
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

    own = trace.set_span_in_context(trace.INVALID_SPAN)
    return own if parent is None else TraceContextTextMapPropagator().extract(parent.to_members(), own)


def _tracer() -> trace.Tracer | None:
    if _API not in sys.modules:
        return None
    from opentelemetry import trace

    provider = trace.get_tracer_provider()
    # Libraries import the API without recording anything. Then the provider is still the placeholder.
    return None if isinstance(provider, trace.ProxyTracerProvider) else _tracer_of(provider)


@lru_cache(maxsize=1)
def _tracer_of(provider: trace.TracerProvider) -> trace.Tracer:
    return provider.get_tracer("orbit")
