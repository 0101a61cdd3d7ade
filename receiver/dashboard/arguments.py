"""Read the whole arguments of a Celery task as JSON, where `argsrepr` and `kwargsrepr` only abridge them.

A message does not say whether its sender has set these headers to hide something. So arguments are only shown if
Celery's own `saferepr` makes exactly that header of them.
"""

from __future__ import annotations

import json
from base64 import b64decode
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from orbit.protocol.celery_names import LARGE_HANDLER
from orbit.protocol.encrypted import key_id_in
from orbit.runtime.exceptions import class_name
from orbit.runtime.logs import get_logger
from receiver.core.records.access import RowReader, pyformat_sql
from receiver.outbox.records.bodies.parts import READ_PARTS
from receiver.tracking.reader import QUERY_TIMEOUT_S, format_arguments

if TYPE_CHECKING:
    from orbit.protocol.http.celery import CeleryCall
    from receiver.tracking.history import TaskHistory
    from receiver.tracking.reader import TaskReader

_TITLES: Final = {"argsrepr": "Arguments as JSON", "kwargsrepr": "Keyword arguments as JSON"}
_REPR_LEVELS: Final = (*range(3, 33), 0)
"""The values of `task_repr_maxlevels` that show at least as much as Celery's default. 0 means no limit."""

_log: Final = get_logger(__name__)


def is_large(history: TaskHistory) -> bool:
    """Whether the task's message can have megabytes, so that a page should only read it on request."""
    run = history.task.facts.run
    return run is not None and run.task.handler == LARGE_HANDLER


async def read_whole_arguments(reader: TaskReader, history: TaskHistory) -> dict[str, str]:
    """Return the JSON texts that may be shown, by their titles. Raises what `TaskReader` raises. Safe to cancel."""
    run, call = history.task.facts.run, history.call
    if run is None or call is None or key_id_in(run.task.handler_version):
        return {}
    shown = format_arguments(call)
    if not shown or not (is_large(history) or "..." in shown or "…" in shown):
        return {}
    payload = bytes((await reader.client.get_task(run.task.task_id)).payload)
    return format_whole_arguments(await _read_large_message(reader, payload) if is_large(history) else payload, call)


async def _read_large_message(reader: TaskReader, reference: bytes) -> bytes:
    match json.loads(reference):
        case {"stored": {"sha256": str(sha256)}}:
            rows = RowReader(reader.lanes, {}, QUERY_TIMEOUT_S)
            return b"".join(part for (part,) in await rows.fetch(pyformat_sql(READ_PARTS), sha256=sha256))
    return b""


def format_whole_arguments(payload: bytes, call: CeleryCall) -> dict[str, str]:
    """Return the arguments in a stored message that its sender has not hidden, by their titles. No I/O."""
    documents = {}
    try:
        message = json.loads(payload)
        for (header, title), arguments in zip(_TITLES.items(), _split_body(message), strict=False):
            # Celery does not pass the sender's headers on to a retry, but `call` has those of the first run.
            shown = getattr(call, header) if call.retries else message["headers"][header]
            # An argument can be a signature that hides its own arguments.
            if arguments not in {"[]", "{}"} and 'argsrepr"' not in arguments and _is_default_repr(shown, arguments):
                documents[title] = _indent(arguments)
    except Exception as error:  # noqa: BLE001 - anybody can submit a payload, and Celery may not be installed
        _log.warning("whole arguments not shown", reason=class_name(error))
    return documents


def _split_body(message: dict[str, Any]) -> list[str]:
    """Return the JSON texts of a body's parts. Other formats are never decoded, because pickle would run code."""
    from kombu.compression import decompress

    if message["content-type"] != "application/json":
        return []
    body = b64decode(message["body"]) if message["properties"]["body_encoding"] == "base64" else message["body"]
    if method := message["headers"].get("compression"):
        body = decompress(body, method)
    return [json.dumps(part) for part in json.loads(body)]


def _is_default_repr(shown: str, arguments: str) -> bool:
    from celery.app.amqp import AMQP
    from celery.utils.saferepr import saferepr
    from kombu.utils.json import loads

    # A sender's own `__type__` and `__value__` look like kombu's, which then decodes them to something else, or fails.
    values = [json.loads(arguments)]
    with suppress(Exception):
        values.append(loads(arguments))
    forms = [*values, *(tuple(value) for value in values if isinstance(value, list))]
    reprs = (saferepr(form, AMQP.argsrepr_maxsize, levels) for levels in _REPR_LEVELS for form in forms)
    return shown in map(_escape_surrogates, reprs)


def _indent(text: str) -> str:
    return _escape_surrogates(json.dumps(json.loads(text), indent=2, ensure_ascii=False))


def _escape_surrogates(text: str) -> str:
    return text.encode(errors="backslashreplace").decode()
