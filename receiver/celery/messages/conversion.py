"""Convert a Celery message into a task of Orbit, and back.

Normally, the handler is the name of the Celery task, and the version is "v1". The constants below are handlers that
many tasks share. Their version names the Celery queue, as in "queue.mail", so that only the workers of that queue get
them. For an encrypted message, the version also has the id of the encryption key, so that only a worker with that key
gets it.

An announcement's payload is the original message with one more field, `end`. That is a dict with the outcome's "state",
and with the return value, an error "code" or an exception ("error"). The internal task that sends a chord's callback
has the same format, and its `end` has the "chord" and the "callback".

Tasks that are already queued have these formats, so fields may be added, but not changed or removed.
"""

from __future__ import annotations

import hashlib
import re
from base64 import b64decode, b64encode
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

from celery.app.routes import MapRoute, Router
from celery.exceptions import QueueNotFound
from celery.utils.time import maybe_iso8601, maybe_make_aware
from kombu import serialization
from kombu.compression import compress
from kombu.message import Message as KombuMessage
from kombu.utils import json
from msgspec import Raw

from orbit.protocol.celery import PAYLOAD_VERSION as CELERY_PAYLOAD_VERSION
from orbit.protocol.celery_names import OTHER_QUEUE_HANDLER, TASK_LABEL, name_of
from orbit.protocol.encrypted import ENCRYPTED, key_id_in, version_with
from orbit.protocol.limits import Limits
from orbit.protocol.receipts import RERUN_LABEL
from orbit.sdk.errors import InvalidRequest
from orbit.sdk.runner.current import ATTEMPT
from receiver.app.once import is_wholly_once
from receiver.app.queues import version_for_queue
from receiver.celery.messages import concurrency, encrypted, envelope, first_sent, steps, values
from receiver.celery.messages.envelope import Message as Message  # noqa: PLC0414 - for all other folders
from receiver.encryption.cipher import argument_digests
from receiver.encryption.messages import decrypt_message, find_ciphertext
from receiver.outbox.keys import DerivedKey, generate_key
from receiver.outbox.records.inserts import DIGEST_LABEL
from receiver.outbox.request import Options

PAYLOAD_VERSION: Final = CELERY_PAYLOAD_VERSION
INTERNAL_OPTIONS: Final[Options] = {"idempotent": True, "max_attempts": 100, "priority": 9}
"""An announcement or a notice is safe to repeat, and urgent."""
ANNOUNCE_HANDLER: Final = "celery.announce"
LARGE_ANNOUNCE_HANDLER: Final = "celery.announce-large"
REFERENCE_FIELD: Final = "stored"
"""The field by which a payload refers to such a message; see `large`."""

ANY_WORKER_VERSION: Final = "end"
"""The version of the announcements that a worker of any queue can run, if it has our result backend.

Their messages have this text in place of a queue. `backend_version_of` also uses it as a prefix.
"""

MAP_TASKS: Final = ("celery.map", "celery.starmap")
"""Celery's tasks that call another task as a function, for each item of a list. `chunks` consists of them."""

MAX_MESSAGE_BYTES: Final = 16 * 1024 * 1024
_FREE_HEADER_BYTES: Final = 64 * 1024
"""So much of the headers and properties is not counted, because a sender cannot know what Celery and tracers add."""
_MAX_PAYLOAD_BYTES: Final = Limits().payload_bytes
_MIN_STEPS_TO_COMPRESS: Final = 10
"""A message with fewer steps is not compressed. That would save little, and an operator could no longer read it."""
_MAX_ATTEMPTS: Final = 10
_MEMORY_ADDRESS: Final = re.compile(r" at 0x[0-9a-f]+>")
_ARGS, _KWARGS, _EMBED = range(3)
"""The positions in a decoded body. Celery's `embed` has the further steps: callbacks, errbacks, chain and chord."""


class Submission(NamedTuple):
    handler: str
    payload: Raw
    key: str
    options: Options


def routed_queue_of(celery: Any, name: str) -> str:
    """Return a task's usual queue: that of its option `queue`, of its entry in `task_routes`, or the default one.

    Routes that are functions are skipped, because they decide by the arguments of a particular call.
    """
    routes = [route for route in celery.amqp.routes if isinstance(route, MapRoute)]
    queue_option = getattr(celery.tasks.get(name), "queue", None)
    with suppress(QueueNotFound):
        router = Router(routes, celery.amqp.queues, app=celery)
        route = router.route({"queue": queue_option} if queue_option else {}, name)
        return str(route["queue"].name)
    return str(celery.conf.task_default_queue)


def is_exactly_once(task: Any) -> bool:
    return bool(getattr(task, "exactly_once", False))


def is_wrapped_in_once(task: Any) -> bool:
    """Whether `once` surrounds the whole function of a task, as its decorator or by the option `exactly_once`.

    This reads `run` of the class, because `autoretry_for` and Sentry wrap that of the instance.
    """
    return is_exactly_once(task) or is_wholly_once(getattr(task.__class__, "run", None))


def is_idempotent(task: Any) -> bool:
    """Whether a task's options say that a second attempt is safe. False for None, which is an unknown task."""
    return any(getattr(task, option, False) for option in ("acks_late", "retry_on_worker_lost"))


def id_label_of(message: Message) -> str:
    return str(message["headers"]["id"])[:128]


def find_exactly_once_task(celery: Any, message: Message) -> Any:
    """Return the `exactly_once` task that a message calls, by itself or through a map. Otherwise, return None."""
    task = celery.tasks.get(_called_task_name(message))
    return task if is_exactly_once(task) else None


def _called_task_name(message: Message) -> str:
    name = message["headers"]["task"]
    if name in MAP_TASKS:
        return str(_decode_body(message)[_KWARGS].get("task", {}).get("task"))
    return str(name)


def parse_stored_message(payload: bytes) -> Message:
    """Return the message in a task's payload. Of an encrypted one, only the plaintext fields can be read."""
    message: Message = json.loads(payload)
    return message


def parse_and_decrypt_message(payload: bytes) -> Message:
    """Like `parse_stored_message`, but decrypt the message. Raises what `decrypt` raises."""
    return decrypt_message(parse_stored_message(payload), json.loads)


def build_submission(celery: Any, message: Message) -> Submission:
    """Return Orbit's task for a message. Raises InvalidRequest, and InvalidConfiguration without an encryption key."""
    headers, queue = message["headers"], message["queue"]
    _check_size(message)
    read_body = partial(_body_if_it_may_have_signatures, celery, message)
    if encrypted.needs_encryption(celery, headers["task"], message["properties"].get(ENCRYPTED), read_body):
        message = message | {ENCRYPTED: True}
    # These headers show the arguments as text. Escape what UTF-8 cannot encode, such as a lone surrogate in a filename.
    for name in headers.keys() & {"argsrepr", "kwargsrepr"}:
        headers[name] = str(headers[name]).encode(errors="backslashreplace").decode()
    options: Options = {
        "idempotent": _is_safe_to_repeat(celery, message),
        "priority": _orbit_priority(celery, message["properties"]),
    }
    if eta := headers.get("eta"):
        options["not_before"] = maybe_make_aware(maybe_iso8601(eta), celery.timezone)
    tracker = steps.CURRENT_TRACKER.get()
    if tracker:
        message = message | tracker.inherited_fields(headers)
    step_key = tracker.key_of(step_id_of(message), queue) if tracker else None
    key = step_key or generate_key(name_of(headers["task"]))
    try:
        if (concurrency_key := concurrency_key_of(celery, message)) is not None:
            options["concurrency_key"] = concurrency_key
    except InvalidRequest:
        # If the message is a step, this error would fail the sending task, which has already done its work. So the step
        # is sent without a concurrency key, and its own worker finds the error again.
        if step_key is None:
            raise
    shared_handler = None if queue == routed_queue_of(celery, headers["task"]) else OTHER_QUEUE_HANDLER
    task = _to_submission(shared_handler, envelope.without_defaults(message), options, key)
    attempt = ATTEMPT.get() if steps.LINEAGE_FIELD in message else None
    if attempt and (first_key := attempt.context.labels.get(RERUN_LABEL)):  # the retry of a rerun is a rerun too
        task.options["labels"] = (task.options["labels"] or {}) | {RERUN_LABEL: first_key}
    return _compressed_if_long(task, message) if step_key else task


def build_copy(celery: Any, message: Message, key: str, *, include_nested: bool) -> Submission:
    """Return a task that takes the place of the one with this key, whose message was handed back.

    Only call it where `generate_key` derives a key, because no other task inherits a lineage.
    """
    lineage = steps.lineage_of(message, key)
    if lineage.link_id_seed != lineage.key:
        message = with_link_ids(celery, message, lineage.link_id_seed, include_nested=include_nested)
    inherited = {first_sent.KEY_FIELD: first_sent.from_message(message, key).key, **lineage.as_message_fields()}
    requeues = {steps.REQUEUES_FIELD: message.get(steps.REQUEUES_FIELD, 0)}
    fields = {name: value for name, value in (inherited | requeues).items() if value is not None}
    # It was in time when its worker handed it back.
    headers = {name: value for name, value in message["headers"].items() if name != "expires"}
    return build_submission(celery, message | fields | {"headers": headers})


def _is_safe_to_repeat(celery: Any, message: Message) -> bool:
    if is_idempotent(celery.tasks.get(message["headers"]["task"])):
        return True
    return is_wrapped_in_once(celery.tasks.get(_called_task_name(message)))


def _compressed_if_long(step: Submission, message: Message) -> Submission:
    """Compress the message of a canvas step if many steps follow it.

    Each step of a chain carries all later ones, and six tables store its payload, so a long chain takes much space.

    Only the payload may change, so that a step which is sent again is recognised, whether it is compressed or not. A
    message that is too large for a payload is therefore left alone: compressed, it might not get `LARGE_HANDLER`. An
    encrypted message is left alone too, because its compressed length would tell something of its content.
    """
    if ENCRYPTED in message or len(step.payload) > _MAX_PAYLOAD_BYTES:
        return step
    message = envelope.without_defaults(message)
    if not envelope.may_have_steps(message):
        return step
    later_step_ids = set(steps.task_ids_in(_decode_body(message)[_EMBED]))
    if len(later_step_ids) < _MIN_STEPS_TO_COMPRESS:
        return step
    compressed = _encode_payload(envelope.with_compression(message))
    return step._replace(payload=min(step.payload, compressed, key=len))


def concurrency_key_of(celery: Any, message: Message) -> str | None:
    """Return a message's concurrency key, or None. The call's option overrides the task's. Raises InvalidRequest."""
    name, call_option = message["headers"]["task"], message["properties"].get(concurrency.OPTION)
    if call_option is not None:
        key = concurrency.key_from_call_option(_called_task_name(message), call_option)
        if key is not None:
            return key
    if name in MAP_TASKS:
        return concurrency.key_for_map(celery, _decode_body(message)[_KWARGS], is_starmap=name == "celery.starmap")
    if concurrency.has_option(task := celery.tasks.get(name)):
        args, kwargs = _decode_body(message)[:_EMBED]
        return concurrency.key_from_task_option(task, args, kwargs)
    return None


def _body_if_it_may_have_signatures(celery: Any, message: Message) -> object:
    """Return the decoded body of a message, or None if it need not be searched for signatures that ask for encryption.

    This saves decoding most bodies. Every signature has the field "options", so a JSON text without that word has none.
    """
    is_text = message["content-type"] == "application/json" and message["properties"]["body_encoding"] != "base64"
    if is_text and '"options"' not in message["body"]:
        return None
    has_option = is_text and f'"{ENCRYPTED}"' in message["body"]
    return _decode_body(message) if has_option or encrypted.is_in_use(celery) else None


def _check_size(message: Message) -> None:
    body_bytes = len(message["body"])
    if message["properties"]["body_encoding"] == "base64":
        body_bytes = body_bytes * 3 // 4
    header_bytes = len(json.dumps([message["headers"], message["properties"]]))
    if body_bytes + max(header_bytes - _FREE_HEADER_BYTES, 0) > MAX_MESSAGE_BYTES:
        raise InvalidRequest(
            f"message of {message['headers']['task']}: has {body_bytes} bytes in its body and {header_bytes} in its"
            f" headers and properties, but at most {MAX_MESSAGE_BYTES} are allowed; store the data elsewhere, and pass"
            " its key"
        )


def step_id_of(message: Message) -> str:
    """Return the id under which the task before a message knows it as a step.

    That is the message's own id, except that the first message of `chord_unlock` goes by the id of the chord's
    callback.
    """
    headers = message["headers"]
    if headers["task"] == steps.CHORD_UNLOCK and not headers.get("retries"):
        return next(steps.task_ids_in(_decode_body(message)[_ARGS]), headers["id"])
    return str(headers["id"])


def with_link_ids(celery: Any, message: Message, link_id_seed: str, *, include_nested: bool) -> Message:
    """Return a message whose callbacks and errbacks have the ids that a run with this seed gives them.

    `include_nested` has the condition of `steps.freeze_nested_links`. The body is only encoded again if it gets an id.
    """
    body = _decode_body(message)
    embed = body[_EMBED] or {}
    existing_ids = list(steps.task_ids_in(embed))
    steps.freeze_simple_links(embed, link_id_seed)
    if include_nested:
        steps.freeze_nested_links(celery, embed, link_id_seed)
    return message if list(steps.task_ids_in(embed)) == existing_ids else _with_body(message, body)


def build_announcement(message: Message, **end: object) -> Submission:
    """Return the announcement that the task of a message has finished. The keywords become its field `end`."""
    return _build_announcement(message, end, generate_key(ANNOUNCE_HANDLER))


def _build_announcement(message: Message, end: Mapping[str, object], key: str) -> Submission:
    """Add `end` to a message, and give it the highest priority.

    The other fields stay as they were stored. When results are replayed after a restore, the announcement is built
    again, and its whole payload may be compared with that of the first one.
    """
    name = LARGE_ANNOUNCE_HANDLER if REFERENCE_FIELD in message else ANNOUNCE_HANDLER
    return _to_submission(name, message | {"end": end}, INTERNAL_OPTIONS.copy(), key)


def backend_version_of(queue: str) -> str:
    """Return the version of announcements that a queue's workers only ask for if they have our result backend.

    For example, the usual version "queue.mail" becomes "end.mail", and "v1", of the queue "default", "end-default".
    """
    version = version_for_queue(queue)
    return ANY_WORKER_VERSION + (version.removeprefix("queue") if version.startswith("queue") else "-default")


def require_our_backend(announcement: Submission, queue: str) -> Submission:
    """Keep an announcement from the workers that would write to another result backend."""
    return _with_version(announcement, backend_version_of(queue))


def build_any_worker_announcement(message: Message, end: Mapping[str, object], key: str) -> Submission:
    """Return an announcement that runs no task's hooks. The headers only name the task, for the dashboard."""
    return _with_version(_build_announcement(message | {"queue": ANY_WORKER_VERSION}, end, key), ANY_WORKER_VERSION)


def _with_version(announcement: Submission, version: str) -> Submission:
    key_id = key_id_in(announcement.options["version"])
    return announcement._replace(options=announcement.options | {"version": version_with(key_id, version)})


def to_kombu_message(message: Message, accept: Iterable[str], *, redelivered: bool = False) -> Any:
    """Return a message as a consumer gets it. Its `payload` raises an error unless its content type is accepted."""
    properties = message["properties"]
    return KombuMessage(
        b64decode(message["body"]) if properties["body_encoding"] == "base64" else message["body"],
        content_type=message["content-type"],
        content_encoding=message["content-encoding"],
        headers=message["headers"],
        properties=properties,
        delivery_info=properties["delivery_info"] | {"redelivered": redelivered},
        accept=serialization.prepare_accept_content(accept),
    )


def _to_submission(shared_handler: str | None, message: Message, options: Options, key: str) -> Submission:
    """Add the labels and options that all tasks have.

    `shared_handler` is None if the task is routed by its own name. Orbit gets no timeouts, because our worker enforces
    Celery's time limits. Unless `options` has `idempotent`, Orbit only uses a further attempt if the task did not begin
    in the one before.
    """
    name = name_of(message["headers"]["task"])
    labels = {"id": id_label_of(message)}
    defaults: Options = {"timeout_s": None, "attempt_timeout_s": None, "max_attempts": _MAX_ATTEMPTS, "labels": labels}
    if shared_handler:
        labels[TASK_LABEL] = name
    if isinstance(key, DerivedKey):
        # A derived key can be sent again, and this label then shows whether the arguments are the same. An encrypted
        # message gets digests that need an encryption key, because anybody could test guesses against a plain SHA-256.
        stable_content = _stable_content(message).encode()
        is_secret = message.get(ENCRYPTED) is True
        labels[DIGEST_LABEL] = (
            argument_digests(key, stable_content) if is_secret else hashlib.sha256(stable_content).hexdigest()
        )
    stored = encrypted.to_stored_form(message)
    version = version_for_queue(message["queue"]) if shared_handler else "v1"
    defaults["version"] = version_with(encrypted.key_id_for(stored), version)
    payload = _encode_payload(stored)
    return Submission(shared_handler or name, payload, key, defaults | options | {"payload_version": PAYLOAD_VERSION})


def _encode_payload(stored: Message) -> Raw:
    return Raw(json.dumps(stored, separators=(",", ":")).encode())


def _stable_content(message: Message) -> str:
    """Return the part of a message that must be the same when it is sent again under the same key.

    If a key comes again with the same digest of this text, the second message is a harmless duplicate. With another
    digest, it is a conflict. So whatever may differ between two attempts of the sender is left out: ids, times, traces
    and memory addresses.
    """
    end = message.get("end")
    if message["headers"]["task"] == steps.CHORD_UNLOCK or (end and end.keys() & {"error", "chord", ENCRYPTED}):
        # The empty text makes every repetition a duplicate. A task that waits for a chord has only ids to compare. An
        # `end` with an "error" announces that the task has failed for good, whatever the exception was this time. And
        # the ciphertext of an encrypted `end` cannot be compared.
        return ""
    if end:
        # EXACT_FIELD has the return value in a second encoding. That says nothing new, and a pickle can differ between
        # two runs.
        end = {name: value for name, value in end.items() if name != values.EXACT_FIELD}
        # With our result backend, `send_announcement` adds the idempotency key of the finished task to `end`. If a
        # restore has removed that task's message, it builds the announcement from a message without arguments. So only
        # `end` can be compared. The same goes for an encrypted message, whose arguments cannot be read here.
        if "key" in end or find_ciphertext(message):
            return _MEMORY_ADDRESS.sub(">", ascii(end))
    # A reference to a large message has no arguments, so the key of the message's task stands for them.
    arguments = message[REFERENCE_FIELD]["key"] if REFERENCE_FIELD in message else _decode_body(message)[:_EMBED]
    return _MEMORY_ADDRESS.sub(">", ascii((arguments, end)))


def _decode_body(message: Message) -> Any:
    """Return the args, kwargs and further steps of a message that is trusted, whatever its content type."""
    return to_kombu_message(message, [message["content-type"]]).payload


def _with_body(message: Message, body: object) -> Message:
    *_, encoded = serialization.dumps(body, serialization.registry.type_to_name[message["content-type"]])
    if method := message["headers"].get("compression"):
        encoded, _ = compress(encoded, method)
    is_binary = message["properties"]["body_encoding"] == "base64"
    return message | {"body": b64encode(encoded).decode() if is_binary else encoded}


def _orbit_priority(celery: Any, properties: Mapping[str, Any]) -> int:
    """Return a message's priority from 0 to 9, of which 9 is the highest.

    An application that was written for Redis means 0 as the highest priority, and one for RabbitMQ as the lowest.
    """
    priority = max(0, min(9, int(properties.get("priority") or 0)))
    was_redis = re.match(r"\W*(redis|sentinel|valkey)", str(celery.conf.broker_write_url))
    return 9 - priority if was_redis else priority
