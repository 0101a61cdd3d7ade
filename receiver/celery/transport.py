"""A transport of kombu that can only publish tasks. All else fails at once, because nobody would ever answer."""

from __future__ import annotations

import warnings
from typing import Any, Final, NoReturn

from kombu.transport import virtual

from orbit.runtime.advice import as_typed
from receiver.celery import writing
from receiver.celery.apps import sender_of
from receiver.celery.messages import Message

_CONSUMING: Final = (
    "nothing can consume from the outbox: run `receiver work` instead of `celery worker`, watch tasks on Orbit's page"
    " instead of through events, and use a result backend other than rpc://"
)
_CONTROL: Final = (
    "the outbox has no remote control and no broadcasts: instead of revoke, use `orbit task cancel`, or let the task"
    " check whether it is still needed; instead of inspect and ping, use `orbit task list` and `receiver work --http`"
)
_COUNTING: Final = "the outbox cannot count or purge a queue: use `orbit task list` and `orbit task cancel --all`"


class NotOffered(NotImplementedError, OSError):
    """Only a broker can do this; the message says what to use. Applications catch OSError for a broker that is away."""


class Channel(virtual.Channel):  # type: ignore[misc]  # - kombu ships no types
    """Writes each task's message into the outbox, in the thread of the caller."""

    def basic_publish(self, message: Message, exchange: str, routing_key: str, **_: object) -> None:
        """Write a task for each queue that the message is routed to."""
        name, celery = message["headers"].get("task"), sender_of(message)
        if celery is not None and exchange == celery.conf.event_exchange:
            # An error would reach the caller of `delay` after its task was written, or pile up in Celery's buffer.
            warnings.warn(
                "the outbox drops Celery's events; use Orbit's page and metrics", RuntimeWarning, stacklevel=1
            )
            return
        if self.typeof(exchange).type == "fanout":
            raise NotOffered(as_typed(_CONTROL))
        if celery is None or name is None:
            raise NotOffered("the outbox only takes tasks, with task_protocol=2, of an app with this broker_transport")
        if exchange:
            for queue in list(celery.amqp.queues.values()):  # a broker would know their bindings from the workers
                queue(self).declare()
        if not (queues := self._lookup(exchange, routing_key)):
            raise NotOffered(f"{name}: no queue in task_queues is bound to {exchange!r} with {routing_key!r}")
        self._inplace_augment_message(message, exchange, routing_key)
        for queue in sorted(queues):
            writing.publish(celery, message | {"queue": queue})

    def encode_body(self, body: str | bytes, _encoding: str | None = None) -> Any:
        """Keep a text as it is, so that a person can read the payload."""
        return super().encode_body(body, "utf-8" if isinstance(body, str) else "base64")

    def basic_consume(self, *_: object, **__: object) -> NoReturn:
        raise NotOffered(as_typed(_CONSUMING))

    def _purge(self, *_: object, **__: object) -> NoReturn:
        raise NotOffered(as_typed(_COUNTING))

    _get = basic_consume
    client = property(_purge)  # applications take Redis's client for the length of a queue
    _has_queue = _purge  # only a passive declaration asks this, for the number of messages


class Transport(virtual.Transport):  # type: ignore[misc]
    """The value of Celery's setting `broker_transport`. The address in `broker_url` is not used."""

    Channel = Channel
    driver_type = driver_name = "orbit"
    default_connection_params: Final[dict[str, object]] = {}  # or kombu would warn of a missing host
