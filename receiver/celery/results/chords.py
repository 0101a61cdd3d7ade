"""Celery's chords with our result backend: write a chord when it is sent, and send its callback once it is complete.

1. The sender calls `begin_chord`. It writes the join and the *chord task*, an internal task that has the callback in
   its message, and waits as a blocked row in the outbox.
2. The transaction that stores a member's result updates the join. Once all have succeeded, it unblocks the chord task;
   see `receiver.flows.joins`. It does not send the callback itself, because errbacks and signals are the application's
   code, and the members' values can be large.
3. A worker runs the chord task with `finish_chord`, which reads those values and sends the callback.

If all members have ended and one has failed, or if the chord is cancelled, `joins.send_failure` sends a *copy* of the
chord task under another idempotency key. For the copy, `finish_chord` only tells Celery that the callback has failed or
is revoked. After a failure, the original stays blocked, so that an operator who retries the member can still complete
the chord. The original's key belongs to the chord, and does not depend on which member ends last.

A chord can be a step of another task, and its callback is always treated as a step of the chord task.

A chord task has the format of an announcement, with its data in the field `end`. Blocked chord tasks outlast a deploy,
so that data may get new fields, but none may change.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from celery import signature, states
from celery.exceptions import BackendError, ChordError
from celery.result import ResultSet
from celery.utils.log import get_logger
from kombu.exceptions import DecodeError, OperationalError

from orbit.protocol.encrypted import ENCRYPTED
from orbit.sdk.runner.handlers import WorkerFailure
from receiver.celery import failures
from receiver.celery.messages import encrypted, first_sent, steps, values
from receiver.celery.messages.conversion import ANNOUNCE_HANDLER, MAX_MESSAGE_BYTES, build_any_worker_announcement
from receiver.celery.results import unlock
from receiver.celery.results.members import fail_unreached_steps, requests_for_all_tasks, requests_for_last_tasks
from receiver.celery.sending import own_connection, writing
from receiver.celery.sending.transactional import is_transactional
from receiver.core.records.join_states import FAILED, SUCCEEDED, chord_join_id
from receiver.flows.records.joins import chords
from receiver.flows.records.results import rows as results
from receiver.flows.records.results.rows import stored_id
from receiver.outbox.keys import generate_key
from receiver.outbox.records.progress import IS_DISCARDED

if TYPE_CHECKING:
    from receiver.celery.messages.conversion import Message
    from receiver.celery.sending.collecting import OutcomeCollector

JOINED: Final = "JOINED"
"""The `state` in the field `end` of a message, by which a worker recognises a chord task."""
CALLBACK_NOT_SENT: Final = "CALLBACK_NOT_SENT"

_PAGE_SIZE: Final = 1000

_celery_log: Final = get_logger("celery.backends.base")
"""The logger with which Celery's own backends report the failure of a chord."""


class _MemberRow(NamedTuple):
    """`position` is the member's index in the header, if that is known."""

    id: str
    position: int | None
    state: str


def begin_chord(celery: Any, group_id: str, members: Any, callback: Any) -> Callable[[int], None]:
    """Write a chord's join and its blocked chord task, in the transaction that the callback would be sent in.

    Celery only knows the number of members later, so this returns a function that writes that number in the same way.
    Raises what `writing.write` raises.
    """
    chord, tracker = stored_id(group_id), steps.CURRENT_TRACKER.get()
    callback_id = next(steps.task_ids_in(callback), group_id)
    # If this chord is a step of the running task, and Celery has frozen it, the group's id is among the steps' ids.
    # Otherwise, Celery has only just chosen that id, and the chord can only be recognised by its callback's.
    step_id = group_id if tracker and group_id in tracker.step_ids else callback_id
    # These stand-in headers are never sent. They only tell whether the chord continues the running task, as its step or
    # its replacement.
    headers = {"task": callback.name, "id": step_id, steps.NESTING_HEADER: callback.options.get(steps.NESTING_HEADER)}
    transactional = is_transactional(celery, callback.name, callback.options.get("transactional"))
    key = (tracker.key_of(step_id, ANNOUNCE_HANDLER) if tracker else None) or generate_key(ANNOUNCE_HANDLER)
    chord_fields = {
        "state": JOINED,
        "chord": chord,
        "key": key,
        "callback": values.encode(callback, values.serializer_of(celery, callback)),
        # The shape says how the values of nested groups are nested in the callback's argument. If the header is a
        # generator, Celery wraps it in a subclass of list, which must not be used up here. Such a chord has no shape,
        # so its callback gets a flat list, as with Redis.
        "shape": _shape_of(members) if type(members) is list else None,
        "request": unlock.build_request(celery, group_id, callback),
    }
    message_fields = {
        "headers": {"task": _display_name(callback), "id": callback_id},
        **first_sent.fields_for_new_message(headers, step_id),
    }
    if encrypted.needs_encryption(celery, callback.name, callback.options.get(ENCRYPTED), lambda: callback):
        message_fields[ENCRYPTED] = True
    task = build_any_worker_announcement(message_fields, chord_fields, key)
    row, parts = writing.build_rows(task)
    if (collector := writing.collector_for(headers, transactional=transactional)) is not None:
        collector.add(task, (row, parts), headers, chord=chord)
        return partial(collector.set_size, chord)
    writing.write_row(chords.as_blocked_row(row), [*parts, chords.begin(chord, row)], transactional=transactional)
    return lambda size: writing.write_row(None, [chords.set_size(chord, size)], transactional=transactional)


def _display_name(callback: Mapping[str, Any]) -> str:
    tasks = callback["kwargs"].get("tasks") if callback.get("subtask_type") in {"chain", "group"} else None
    if tasks is not None and type(tasks) in {list, tuple} and tasks:
        return _display_name(tasks[0])
    return str(callback["task"])


def _shape_of(members: Sequence[Any]) -> list[Any] | None:
    """Return the members' ids, with a list for each group among them, or None if there is no such group."""

    def ids_of(member: Any) -> Any:
        return [ids_of(inner) for inner in member.results] if isinstance(member, ResultSet) else stored_id(member.id)

    return [ids_of(member) for member in members] if any(isinstance(member, ResultSet) for member in members) else None


def add_member(celery: Any, group_id: str, task_id: str) -> None:
    """Add a member to a chord before it is sent, in the same transaction. Raises what `writing.write` raises."""
    chord = stored_id(group_id)
    rows = own_connection.fetch(chords.SELECT_RUN, {"join_id": chord_join_id(chord)})
    run_number = rows[0][0] if rows else 1  # a chord that is sent again with the same id begins a new run
    insert = chords.add_member(chord, stored_id(task_id), run_number)
    writing.write_row(None, [insert], transactional=is_transactional(celery, ANNOUNCE_HANDLER))


def finish_chord(celery: Any, message: Message, collector: OutcomeCollector, key: str) -> None:
    """Run the chord task that has this `key`.

    If `key` is the one in the message, this is the original, and otherwise the copy.
    """
    chord_fields = message["end"]
    callback = signature(values.decode(chord_fields["callback"], celery.conf), app=celery)
    # This stand-in request makes the callback a step of this task. So the callback's key is the same if this task runs
    # again.
    request = {"id": None, "task": ANNOUNCE_HANDLER, "chord": callback}
    # A task that an errback sends is no step, and is only collected once the running task counts as ended, as in
    # Celery's hooks. Set that from the start, so that such tasks commit with the result too.
    collector.has_ended = True
    with (
        steps.track_steps(request, (), lineage=steps.lineage_of(message, key), task_id=collector.task_id),
        first_sent.propagate(message, None, request, frozenset(steps.task_ids_in(callback))),
    ):
        work = partial(_send_or_fail_callback, celery.backend, chord_fields, callback, collector, key)
        unlock.run_as_unlock_task(celery, chord_fields["request"], (chord_fields["chord"], callback), work)


def _send_or_fail_callback(
    backend: Any, chord_fields: Mapping[str, Any], callback: Any, collector: OutcomeCollector, key: str
) -> None:
    chord, chord_task_key = chord_fields["chord"], chord_fields["key"]
    is_complete = key == chord_task_key
    members = _read_members(chord)
    later_steps = [callback, *(callback.options.get("chain") or ())]
    try:
        if is_complete:
            succeeded = [member.id for member in members if member.state == SUCCEEDED]
            _send_callback(backend, callback, chord, succeeded, chord_fields["shape"])
            # This closes the join, after which pruning may delete the members' values.
            collector.closed.append(chord)
        elif failed := [member.id for member in members if member.state == FAILED]:
            raise _make_chord_error(backend, chord, failed)
        # No member has failed. If the chord task is discarded, the chord was cancelled. Otherwise, a failed member was
        # retried after this copy had been sent, and there is nothing to report.
        elif own_connection.fetch(IS_DISCARDED, {"key": chord_task_key}):
            _mark_steps_revoked(backend, later_steps)
    except ChordError as error:
        _celery_log.exception("Chord %r raised: %r", chord, error)
        # If the callback is a group, the next call revokes its tasks. They could then not run after an operator has
        # repaired the chord, so we drop the revocations of these ids.
        collector.unsent_callback_ids = frozenset(steps.task_ids_in(callback))
        backend.chord_error_from_stack(callback, error)
        fail_unreached_steps(backend.app, later_steps)
        if is_complete:  # no member has failed, so nothing else would tell an operator
            raise WorkerFailure(CALLBACK_NOT_SENT, details=failures.failure_details(error)) from error


def _mark_steps_revoked(backend: Any, later_steps: Sequence[Any]) -> None:
    """Mark a cancelled callback and the steps after it as revoked, for a caller of `get` or an outer chord."""
    for step in later_steps:
        # A step can be a whole chain or group, and each of its tasks is marked. Its last tasks are in both lists, and
        # the second request replaces the first, because only that one also reports to an outer chord. The earlier tasks
        # report to no chord, because the chords that they belong to have never been sent.
        requests = {request.id: request for request in (*requests_for_all_tasks(step), *requests_for_last_tasks(step))}
        for request in requests.values():
            backend.mark_as_revoked(request.id, "its chord was cancelled", request)


def _read_members(chord: str) -> list[_MemberRow]:
    members: list[_MemberRow] = []
    parameters = {"join_id": chord_join_id(chord), "after": "", "most": _PAGE_SIZE}
    while page := own_connection.fetch(chords.SELECT_MEMBERS, parameters):
        members += [_MemberRow(*row) for row in page]
        if len(page) < _PAGE_SIZE:
            break
        parameters["after"] = members[-1].id
    return sorted(members, key=lambda member: (member.position is None, member.position or 0))


def _send_callback(backend: Any, callback: Any, chord: str, members: list[str], shape: list[Any] | None) -> None:
    """Send the callback with the members' values, which are nested like `shape` if there is one.

    Raises ChordError, and OperationalError if the task must stop while MySQL is unavailable.
    """
    try:
        metas = _read_successes(backend, chord, members if shape is None else list(_flatten(shape)))
        arguments = _fill_in_values(members if shape is None else shape, metas)
    except (BackendError, DecodeError) as error:
        raise ChordError(f"Join error: {error!r}") from error
    last_member = metas.get(members[-1], {}) if members else {}
    try:
        # With Celery's Redis backend, the member that ends last sends the callback, and so becomes its parent. Here,
        # the header's last member takes that place.
        with unlock.using_parent(backend.app, last_member.get("task_id"), last_member.get("root_id")):
            callback.delay(arguments)
    except OperationalError:
        raise
    except Exception as error:
        raise ChordError(f"Callback error: {error!r}") from error


def _read_outcomes(
    backend: Any, chord: str, ids: list[str], *, succeeded: bool
) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the id and Celery's meta dict of each of these members whose outcome agrees with `succeeded`.

    A member's outcome is stored in two rows, which differ in the column `part`. The chord's row is read first, because
    it is kept until the chord ends, whatever `result_expires` says. A chord that 0.7.0 has begun lacks that row, or
    has a failure there that a retry has repaired. So the member's ordinary row (TASK_PART) is the fallback.
    """
    missing = set(ids)
    for part in (results.chord_copy_part(chord), results.TASK_PART):
        for member, content in backend.read(results.READ_ALSO_EXPIRED, sorted(missing), part=part):
            meta = backend.meta_in(content)
            if (meta["status"] == states.SUCCESS) == succeeded:
                missing.remove(member)
                yield member, meta


def _read_successes(backend: Any, chord: str, ids: list[str]) -> dict[str, Mapping[str, Any]]:
    """Return what the callback needs of each member, by its id.

    Raises BackendError if a value is missing, or as soon as the values are too large for the callback's message.
    """
    metas: dict[str, Mapping[str, Any]] = {}
    size = 0
    for member, meta in _read_outcomes(backend, chord, ids, succeeded=True):
        metas[member] = {name: meta.get(name) for name in ("result", "task_id", "root_id")}
        size += len(backend.encode(meta["result"]))
        if size > MAX_MESSAGE_BYTES:
            raise BackendError(
                f"the members' values have more than the {MAX_MESSAGE_BYTES} bytes that a message can have"
            )
    if missing_id := next((member_id for member_id in ids if member_id not in metas), None):
        raise BackendError(f"the value of the member {missing_id} is not in receiver_results")
    return metas


def _flatten(shape: list[Any]) -> Iterator[str]:
    for item in shape:
        yield from _flatten(item) if isinstance(item, list) else [item]


def _fill_in_values(shape: list[Any], metas: Mapping[str, Mapping[str, Any]]) -> list[Any]:
    return [_fill_in_values(item, metas) if isinstance(item, list) else metas[item]["result"] for item in shape]


def _make_chord_error(backend: Any, chord: str, failed: list[str]) -> ChordError:
    """Return the error that Celery's own backends make of the first member that has failed."""
    for _, meta in _read_outcomes(backend, chord, failed[:1], succeeded=False):
        error = ChordError(f"Dependency {meta['task_id']} raised {meta['result']!r}")
        error.__cause__ = meta["result"] if isinstance(meta["result"], Exception) else None
        return error
    return ChordError(f"Dependency {failed[0]} has failed")
