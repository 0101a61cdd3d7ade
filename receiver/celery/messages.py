"""A message of Celery as a task of Orbit, and back. No I/O. Waiting tasks have this form, so it may only grow."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final, TypeAlias

from celery.app.routes import MapRoute, Router
from celery.exceptions import QueueNotFound
from celery.utils.time import maybe_iso8601, maybe_make_aware
from kombu.utils import json
from msgspec import Raw

from receiver.app import exactly_once
from receiver.app.queues import version_of
from receiver.outbox.request import Options

Message: TypeAlias = dict[str, Any]

PAYLOAD_VERSION: Final = "celery"
CARRIER: Final = "celery.other-queue"
"""The name of all calls that name another queue than their task's route. A worker can only ask for 1,000 kinds of
task, which would not be enough for each task in each queue."""
ANNOUNCE: Final = "celery.announce"
"""The task that tells Celery of an end which its tracer has not seen."""

_AS_LABELS: Final = ("id", "root_id", "origin", "eta", "expires")
"""These headers differ in a replay. Outside of the payload, they do not make it look like another task."""
_UNUSED: Final = frozenset({"correlation_id", "delivery_tag", "expiration", "reply_to"})
_ATTEMPTS: Final = 10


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


def submission(celery: Any, message: Message) -> tuple[str, Raw, Options]:
    """Return the handler, the payload and the options for a message. Raises InvalidRequest."""
    headers, queue = message["headers"], message["queue"]
    name, task = name_of(headers["task"]), celery.tasks.get(headers["task"])
    payload, labels = packed(message)
    # Without a definition, nothing says that a second attempt is safe.
    again = any(getattr(task, one, False) for one in ("acks_late", "retry_on_worker_lost"))
    options = _options(labels) | {"idempotent": again, "priority": _priority(celery, message["properties"])}
    if eta := headers.get("eta"):
        options["not_before"] = maybe_make_aware(maybe_iso8601(eta), celery.timezone)
    if is_exactly_once(task):
        exactly_once.check_fits(name, PAYLOAD_VERSION, payload)
        options |= exactly_once.OPTIONS
    if queue == queue_of(celery, headers["task"]):
        return name, payload, options
    return CARRIER, payload, options | {"version": version_of(queue), "labels": labels | {"task": name}}


def announcement(message: Message, **end: object) -> tuple[str, Raw, Options]:
    """Return the task that tells Celery how the task of a message has ended."""
    payload, labels = packed(message | {"end": end})
    options = _options(labels | {"task": name_of(message["headers"]["task"])}) | exactly_once.OPTIONS
    return ANNOUNCE, payload, options | {"version": version_of(message["queue"]), "priority": 9}


def packed(message: Message) -> tuple[Raw, dict[str, str]]:
    """Return the payload and the labels of a message."""
    headers = dict(message["headers"])
    for name in headers.keys() & {"argsrepr", "kwargsrepr"}:  # a file's name can have half of a surrogate pair
        headers[name] = str(headers[name]).encode(errors="backslashreplace").decode()
    short = [name for name in _AS_LABELS if isinstance(headers.get(name), str) and len(headers[name]) <= 128]
    labels = {name: headers.pop(name) for name in short}
    properties = {name: one for name, one in message["properties"].items() if name not in _UNUSED}
    return Raw(json.dumps(message | {"headers": headers, "properties": properties}).encode()), labels


def unpacked(payload: bytes, labels: Mapping[str, str]) -> Message:
    """Undo `packed`."""
    message: Message = json.loads(payload)
    message["headers"] |= {name: labels[name] for name in _AS_LABELS if name in labels}
    message["properties"]["correlation_id"] = message["headers"]["id"]
    return message


def _options(labels: dict[str, str]) -> Options:
    """Celery's time limits are the worker's business. Without `idempotent`, attempts are only for tasks not begun."""
    limits: Options = {"timeout_s": None, "attempt_timeout_s": None, "max_attempts": _ATTEMPTS}
    return limits | {"payload_version": PAYLOAD_VERSION, "labels": labels}


def _priority(celery: Any, properties: Mapping[str, Any]) -> int:
    """An application that was written for Redis means 0 as the highest priority, and one for RabbitMQ as the lowest."""
    priority = max(0, min(9, int(properties.get("priority") or 0)))
    return 9 - priority if re.match(r"\W*(redis|sentinel|valkey)", str(celery.conf.broker_write_url)) else priority
