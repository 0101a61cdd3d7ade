"""Carry out Celery's remote control commands that revoke tasks, by writing rows instead of broadcasting.

The rows commit with the caller's transaction, as a task does, and workers check them before they run a task. Each has a
*target*, which is a task id or a stamped header. With the rows goes a notice, so that the state REVOKED is only stored
once the revocation is committed.

The target of a stamped header is `name=value`, with the value as JSON.
"""

from __future__ import annotations

import signal
from collections.abc import Mapping
from types import SimpleNamespace
from typing import Any, Final

from celery.backends.base import DisabledBackend
from celery.platforms import signals
from kombu.utils import json
from kombu.utils.functional import maybe_list
from msgspec import Raw
from msgspec.json import decode, encode

from orbit.protocol.keys import random_key
from receiver.celery.messages.conversion import ANNOUNCE_HANDLER, INTERNAL_OPTIONS, PAYLOAD_VERSION, Submission
from receiver.celery.sending import collecting, writing
from receiver.outbox.records.revocations import INSERT, Target, TargetKind, insert_parameters, make_target
from receiver.outbox.request import Options

COMMANDS: Final = frozenset({"revoke", "terminate", "revoke_by_stamped_headers"})

NOTICE_VERSION: Final = "revocation"
"""A notice shares ANNOUNCE_HANDLER with announcements. This version sets notices apart, and the workers of all queues
ask for it.
"""
NOTICE_IDS_FIELD: Final = "revoked"

_NOTICE_OPTIONS: Final[Options] = INTERNAL_OPTIONS | {
    "version": NOTICE_VERSION,
    "payload_version": PAYLOAD_VERSION,
    "timeout_s": None,
}
_MAX_TARGETS_PER_NOTICE: Final = 500
_TERMINATING_KINDS: Final[Mapping[TargetKind, TargetKind]] = {"id": "terminate id", "stamp": "terminate stamp"}


def publish(method: str, arguments: Mapping[str, Any]) -> None:
    """Write the revocations of one of `COMMANDS`. Raises ValueError for an unknown signal, and what `write` raises."""
    terminates = method == "terminate" or arguments.get("terminate")
    signal_name = _signal_name(arguments.get("signal") or "SIGTERM") if terminates else None
    if method == "revoke_by_stamped_headers":
        targets = _targets_for_stamps(_as_mapping(arguments["headers"]))
    else:
        # See `results.chords` for why the callback of a failed chord is not revoked.
        never_sent = collector.unsent_callback_ids if (collector := collecting.current_collector()) else ()
        targets = [
            make_target("id", str(task_id))
            for task_id in maybe_list(arguments["task_id"]) or ()
            if task_id not in never_sent
        ]
    targets.sort()  # so that two callers lock the rows in the same order
    queue_id = writing.configured_queue()
    for start in range(0, len(targets), _MAX_TARGETS_PER_NOTICE):
        batch = targets[start : start + _MAX_TARGETS_PER_NOTICE]
        payload = json.dumps({NOTICE_IDS_FIELD: [revoked.text for revoked in batch if revoked.kind == "id"]})
        notice = Submission(ANNOUNCE_HANDLER, Raw(payload.encode()), random_key(), _NOTICE_OPTIONS)
        rows = _with_terminations(batch) if terminates else batch
        writing.write(notice, before=[(INSERT, insert_parameters(revoked, queue_id, signal_name)) for revoked in rows])


def targets_matching(headers: Mapping[str, Any]) -> tuple[Target, ...]:
    stamps = headers.get("stamps")
    # The worker's JSON parser can keep a number as its source text. Encoding and decoding makes it a plain number
    # again, so that the target has the same text as the sender's.
    by_stamp = _targets_for_stamps(decode(encode(stamps))) if stamps and isinstance(stamps, dict) else []
    return tuple(_with_terminations([make_target("id", str(headers.get("id"))), *by_stamp]))


def store_revoked_states(celery: Any, notice: Mapping[str, list[str]]) -> None:
    """Run a notice in a worker: call Celery's own command `revoke` for the tasks that have not finished.

    In newer versions of Celery, that command stores the state REVOKED at once. With older ones, the state is only
    stored when the revoked task is due to run.
    """
    from celery.worker import control, state  # a sender needs none of the worker

    if isinstance(celery.backend, DisabledBackend):
        return
    ids = [task_id for task_id in notice[NOTICE_IDS_FIELD] if not celery.AsyncResult(task_id).ready()]
    control.revoke(SimpleNamespace(app=celery), ids)
    for task_id in ids:
        # The command has also added the id to a set in this worker's memory. Only our rows may decide what is revoked.
        state.revoked.discard(task_id)


def _with_terminations(targets: list[Target]) -> list[Target]:
    return [*targets, *(Target(_TERMINATING_KINDS[revoked.kind], revoked.text) for revoked in targets)]


def _signal_name(name_or_number: str | int) -> str:
    try:
        return signal.Signals(signals.signum(name_or_number)).name
    except (AttributeError, TypeError, ValueError):
        raise ValueError(f"signal: {name_or_number!r} is none; use a name such as 'SIGTERM'") from None


def _as_mapping(headers: Mapping[str, Any] | list[str]) -> Mapping[str, Any]:
    """Celery's command line gives a list of `name=value`."""
    return dict(header.split("=", 1) for header in headers) if isinstance(headers, list) else headers


def _targets_for_stamps(stamps: Mapping[str, Any]) -> list[Target]:
    targets = []
    for name, values in stamps.items():
        for value in values if isinstance(values, list | tuple) else [values]:
            text = json.dumps(value, sort_keys=True)
            targets.append(make_target("stamp", f"{name}={text}"))
    return targets
