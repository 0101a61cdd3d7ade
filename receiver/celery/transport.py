"""The kombu transport through which Celery sends: `broker_transport = "receiver.celery:Transport"`.

It writes each task into the outbox, and carries remote control commands and their replies. It is no general broker.
Whatever else kombu offers, such as consuming or purging a queue, raises NotOffered at once, because the caller would
otherwise wait for an answer that never comes.
"""

from __future__ import annotations

import warnings
from queue import Empty
from typing import TYPE_CHECKING, Any, Final, NoReturn
from uuid import uuid4

from celery.signals import beat_init
from kombu.transport import virtual
from kombu.transport.virtual.base import queue_declare_ok_t

from orbit.runtime.advice import as_typed
from orbit.sdk.runner.current import reraising_interruption
from receiver.celery.apps import find_sending_app, uses_our_transport
from receiver.celery.beat.names import conceal_names_in_log
from receiver.celery.control.declared import Declared
from receiver.celery.messages import first_sent
from receiver.celery.messages.conversion import Message, step_id_of
from receiver.celery.sending import outages, own_queues, pools, writing
from receiver.celery.sending.refused import NotOffered
from receiver.celery.sending.unsupported import Features

if TYPE_CHECKING:
    from receiver.celery.control.client import Replies

_MAILBOX_SUFFIX: Final = ".pidbox"

_CANNOT_CONSUME: Final = (
    "nothing can consume from the outbox: run `receiver work` instead of `celery worker`, watch tasks on the dashboard"
    " instead of through events, and use a result backend other than rpc://"
)
_CANNOT_BROADCAST: Final = "the outbox cannot send a task to all workers: use a remote control command of your own"
_NO_REDIS_CLIENT: Final = (
    "the outbox has no client of Redis: for the length of a queue, use queue_declare(name).message_count, or the metric"
    " receiver_tasks_waiting of `receiver work --http`"
)
_CANNOT_PURGE: Final = "the outbox cannot purge a queue: use `orbit task cancel --all --state waiting`"

pools.grow_on_demand()
conceal_names_in_log()  # a scheduler connects before it logs its first run


@beat_init.connect  # type: ignore[untyped-decorator]  # - Celery ships no types
def _on_beat_init(sender: Any, **_: object) -> None:
    """Under `celery --quiet`, this module is loaded too late for the signal. The first message then does the same."""
    if uses_our_transport(sender.app):
        from receiver.celery.beat import separate

        separate.attach(sender.scheduler)


class Channel(virtual.Channel):  # type: ignore[misc]  # - kombu ships no types
    _replies: Replies | None = None

    def basic_publish(self, message: Message, exchange: str, routing_key: str, **_: object) -> None:
        celery = find_sending_app(message)
        is_broadcast = self.typeof(exchange).type == "fanout"
        self._inplace_augment_message(message, exchange, routing_key)
        if celery is None:
            raise NotOffered("the outbox only takes messages of a Celery app with this broker_transport")
        if exchange == celery.conf.event_exchange:
            # A monitoring event is dropped with a warning, because an error would reach the caller of `delay` after its
            # task was written, or make the events pile up in Celery's buffer.
            advice = "switch off task_send_sent_event, and use the dashboard and metrics"
            warnings.warn(f"the outbox drops Celery's events; {advice}", RuntimeWarning, stacklevel=1)
        elif is_broadcast and exchange.endswith(_MAILBOX_SUFFIX):
            from receiver.celery.control import client  # most senders never need it

            client.publish_command(celery, exchange, message)
        elif message["headers"].get("task") is None:
            raise NotOffered(f"the outbox only takes tasks, with task_protocol=2. {own_queues.advice(celery)}")
        elif is_broadcast:
            raise NotOffered(_CANNOT_BROADCAST)
        else:
            self._publish_task(celery, message, exchange, routing_key)

    @reraising_interruption()
    def _publish_task(self, celery: Any, message: Message, exchange: str, routing_key: str) -> None:
        name = message["headers"]["task"]
        if exchange:
            # With a real broker, the workers declare which queues are bound to an exchange. Here, kombu routes within
            # this process, so the app's queues must be declared here before `_lookup` can find them.
            for queue in list(celery.amqp.queues.values()):
                queue(self).declare()
        queues = self._lookup(exchange, routing_key)
        if not queues:
            raise NotOffered(f"{name}: no queue in task_queues is bound to {exchange!r} with {routing_key!r}")
        if outages.is_in_beat():
            from receiver.celery.beat import separate

            if not separate.may_send():
                return
        first_sent_fields = first_sent.fields_for_new_message(message["headers"], step_id_of(message))
        for queue in sorted(queues):
            writing.publish(celery, message | {"queue": queue, **first_sent_fields})

    def encode_body(self, body: str | bytes, _encoding: str | None = None) -> Any:
        """Keep a text as it is, without base64, so that an operator can read the payload."""
        if isinstance(body, str):
            return body, "utf-8"  # kombu 5.3 has no codec of this name
        return super().encode_body(body, "base64")

    def queue_declare(self, queue: str | None = None, passive: bool = False, **_: object) -> Any:
        """Accept any queue, and return its number of waiting tasks as `message_count`.

        Celery declares a queue before it sends, and must not pay for a count. So `Declared` only counts when that
        attribute is read. A passive declaration is only ever made to get the number, and counts at once.
        """
        if queue and queue.endswith(_MAILBOX_SUFFIX) and ".reply." not in queue:  # `celery worker` declares its mailbox
            raise NotOffered(as_typed(_CANNOT_CONSUME))
        queue = queue or f"amq.gen-{uuid4()}"
        return queue_declare_ok_t(queue, self._size(queue), 0) if passive else Declared(queue, self._size)

    def _size(self, queue: str) -> int:
        from receiver.celery.control import counting

        return counting.count_waiting_tasks(queue)

    def basic_consume(self, queue: str, *arguments: object, **options: object) -> None:
        from receiver.celery.control import client

        self._replies = client.take_replies() if queue.endswith(_MAILBOX_SUFFIX) else None
        if self._replies is None:
            raise _unsupported_error(_CANNOT_CONSUME, queue)
        super().basic_consume(queue, *arguments, **options)

    def _get(self, queue: str, *_: object, **__: object) -> Message:
        if self._replies is None:
            raise _unsupported_error(_CANNOT_CONSUME, queue)
        reply = next(self._replies, None)
        if reply is None:
            raise Empty
        return reply

    def after_reply_message_received(self, queue: str) -> None:
        """kombu also calls this after an error."""
        for exchange, routing_key, arguments in list(self.state.queue_bindings(queue)):
            self.queue_unbind(queue, exchange, routing_key, arguments)
        if self._replies is not None:
            self._replies.close()
            self._replies = None

    def _purge(self, queue: str, *_: object, **__: object) -> NoReturn:
        raise _unsupported_error(_CANNOT_PURGE, queue)

    @property
    def client(self) -> NoReturn:
        """Raise NotOffered. Applications use this attribute to ask Redis for the length of a queue."""
        raise NotOffered(as_typed(_NO_REDIS_CLIENT))


def _unsupported_error(problem: str, queue: str) -> NotOffered:
    problem = as_typed(problem)
    return NotOffered(problem if queue.endswith(_MAILBOX_SUFFIX) else own_queues.with_advice(problem, queue))


class Transport(virtual.Transport):  # type: ignore[misc]
    """The value of Celery's setting `broker_transport`. The address in `broker_url` is not used."""

    Channel = Channel
    driver_type = driver_name = "orbit"
    implements = Features(virtual.Transport.implements)
    default_connection_params: Final[dict[str, object]] = {}  # or kombu would warn of a missing host
    polling_interval = 0.05
