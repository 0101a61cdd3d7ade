"""A message of Celery as a task of Orbit, and back. No I/O. Waiting tasks have this form, so it may only grow."""

from __future__ import annotations

import hashlib
import re
from base64 import b64decode
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, Final, NamedTuple, TypeAlias

from celery.app.routes import MapRoute, Router
from celery.exceptions import QueueNotFound
from celery.utils.time import maybe_iso8601, maybe_make_aware
from kombu.message import Message as Received
from kombu.serialization import prepare_accept_content
from kombu.utils import json
from msgspec import Raw

from receiver.app import exactly_once
from receiver.app.queues import version_of
from receiver.outbox.keys import DIGEST_LABEL, DerivedKey, key_for
from receiver.outbox.request import Options

Message: TypeAlias = dict[str, Any]

PAYLOAD_VERSION: Final = "celery"
CARRIER: Final = "celery.other-queue"
"""The name of all calls that name another queue than their task's route. A worker can only ask for 1,000 kinds of
task, which would not be enough for each task in each queue."""
ANNOUNCE: Final = "celery.announce"
"""The task that tells Celery of an end which its tracer has not seen."""

_ATTEMPTS: Final = 10


class Submission(NamedTuple):
    """The arguments of `row_of`."""

    handler: str
    payload: Raw
    key: str
    options: Options


def name_of(task: str) -> str:
    """Return a task's name in Orbit, which allows fewer characters than Celery."""
    if re.fullmatch(r"[A-Za-z0-9][\w.-]{0,127}", task, re.ASCII):
        return task
    kept = re.sub(r"[^\w.-]+", "-", task, flags=re.ASCII)[-119:].strip("._-")
    return f"{kept}-{hashlib.sha256(task.encode()).hexdigest()[:8]}".lstrip("-")


def queue_of(celery: Any, name: str) -> str:
    """Return the queue that a task has by its option or its route. A router function is not asked without a call."""
    routes = [one for one in celery.amqp.routes if isinstance(one, MapRoute)]
    own = getattr(celery.tasks.get(name), "queue", None)
    with suppress(QueueNotFound):
        return str(
            Router(routes, celery.amqp.queues, app=celery).route({"queue": own} if own else {}, name)["queue"].name
        )
    return str(celery.conf.task_default_queue)


def is_exactly_once(task: Any) -> bool:
    """Whether the task's body runs as its result function."""
    return bool(getattr(task, "exactly_once", False))


def submission(celery: Any, message: Message) -> Submission:
    """Return the task for a message. Raises InvalidRequest."""
    headers, queue = message["headers"], message["queue"]
    for name in headers.keys() & {"argsrepr", "kwargsrepr"}:  # a file's name can have half of a surrogate pair
        headers[name] = str(headers[name]).encode(errors="backslashreplace").decode()
    task, own_queue = celery.tasks.get(headers["task"]), queue == queue_of(celery, headers["task"])
    # Without a definition, nothing says that a second attempt is safe.
    again = any(getattr(task, one, False) for one in ("acks_late", "retry_on_worker_lost"))
    options: Options = {"idempotent": again, "priority": _priority(celery, message["properties"])}
    if eta := headers.get("eta"):
        options["not_before"] = maybe_make_aware(maybe_iso8601(eta), celery.timezone)
    if is_exactly_once(task):
        options |= exactly_once.OPTIONS
    made = _task(None if own_queue else CARRIER, message, options, key_for(name_of(headers["task"])))
    if is_exactly_once(task):
        exactly_once.check_fits(made.handler, PAYLOAD_VERSION, made.payload)
    return made


def announcement(message: Message, **end: object) -> Submission:
    """Return the task that tells Celery how the task of a message has ended."""
    return _task(ANNOUNCE, message | {"end": end}, exactly_once.OPTIONS | {"priority": 9}, key_for(ANNOUNCE))


def received(message: Message, accept: Iterable[str], *, redelivered: bool = False) -> Any:
    """Return a message as a consumer gets it. Its `payload` raises an error unless its content type is accepted."""
    properties = message["properties"]
    return Received(
        b64decode(message["body"]) if properties["body_encoding"] == "base64" else message["body"],
        content_type=message["content-type"],
        content_encoding=message["content-encoding"],
        headers=message["headers"],
        properties=properties,
        delivery_info=properties["delivery_info"] | {"redelivered": redelivered},
        accept=prepare_accept_content(accept),
    )


def _task(shared_name: str | None, message: Message, options: Options, key: str) -> Submission:
    """Celery's time limits are the worker's business. Without `idempotent`, attempts are only for tasks not begun."""
    name, labels = name_of(message["headers"]["task"]), {"id": str(message["headers"]["id"])[:128]}
    common: Options = {"timeout_s": None, "attempt_timeout_s": None, "max_attempts": _ATTEMPTS, "labels": labels}
    if shared_name:
        labels["task"], common["version"] = name, version_of(message["queue"])
    if isinstance(key, DerivedKey):  # ids, times and traces differ in a replay
        arguments = received(message, [message["content-type"]]).payload[:2], message.get("end")
        labels[DIGEST_LABEL] = hashlib.sha256(ascii(arguments).encode()).hexdigest()
    payload = Raw(json.dumps(message).encode())
    return Submission(shared_name or name, payload, key, common | options | {"payload_version": PAYLOAD_VERSION})


def _priority(celery: Any, properties: Mapping[str, Any]) -> int:
    """An application that was written for Redis means 0 as the highest priority, and one for RabbitMQ as the lowest."""
    priority = max(0, min(9, int(properties.get("priority") or 0)))
    return 9 - priority if re.match(r"\W*(redis|sentinel|valkey)", str(celery.conf.broker_write_url)) else priority
