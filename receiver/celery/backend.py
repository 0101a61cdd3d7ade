"""Celery's result backend in the application's database: `result_backend = "receiver.celery:Backend"`.

A state, such as STARTED or SUCCESS, is written in one of two ways:

- While a task runs, or outside of a task, it commits at once on a separate connection, as it would with Redis.
- When a task finishes, the tracer calls `mark_as_done` or a similar method. From then on, states are only collected,
  also those that hooks store. They commit later, with the rest of the outcome; see `sending.collecting`.

Reads use a separate connection too, so they see what is committed, whatever the caller's transaction has seen.

A state is a row of `receiver_results`, under its `stored_id`: the task's id, or a digest if that is long or not ASCII.
Its *content* is Celery's serialized `meta` dictionary as text, which may be encrypted, or split into several rows.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from typing import Any, Final

import msgspec
from celery import states
from celery.app import backends
from celery.backends.base import BaseBackend, BaseKeyValueStoreBackend
from celery.exceptions import BackendError, ImproperlyConfigured, TaskRevokedError
from celery.result import result_from_tuple
from kombu.exceptions import EncodeError
from kombu.utils.functional import LRUCache

from orbit.sdk.runner.current import reraising_interruption
from receiver.celery import failures
from receiver.celery.apps import celery_apps, uses_our_transport
from receiver.celery.messages import encrypted
from receiver.celery.messages.conversion import MAX_MESSAGE_BYTES
from receiver.celery.results import bulk, chords, contents, members
from receiver.celery.results.waiting import WaitHint
from receiver.celery.sending import collecting, own_connection
from receiver.celery.tracer import awaiting, errbacks
from receiver.core.context.encryption_scope import note_decrypted
from receiver.core.records.outbox.states import NEVER_S
from receiver.flows.outcome import BackendState
from receiver.flows.records.results import rows as results
from receiver.flows.records.results.rows import stored_id

_MAX_OPEN_CHORDS: Final = 1000
"""Nested chords are open at the same time, and one whose sender has raised an exception is never closed, so the oldest
are dropped.
"""
_RAISED_FIELD: Final = "raised"
"""The field of `meta` that keeps the task's own exception if a hook has replaced `result` with something else."""
_IMPORTED_TOO_LATE: Final = (
    "the async task {} has not run, because apply() was called before anything of Result Inbox was imported; add"
    " `import receiver` to the module of your Celery app"
)


class Backend(BaseKeyValueStoreBackend, BaseBackend):  # type: ignore[misc]  # - Celery ships no types
    """The value of Celery's setting `result_backend`. Its methods raise kombu's OperationalError if MySQL is down.

    It inherits from Celery's key-value backend, because Apache Airflow only reads many states at once from such a
    backend. But of that interface, it only implements `get` and `mget`, for the states of tasks.
    """

    supports_autoexpire = True
    supports_native_join = True
    supports_result_compression = True
    persistent = False
    """Celery only reads this for `worker_deduplicate_successful_tasks`, which must stay off. A task is only delivered
    again if its outcome has not committed, so skipping it would lose its state and its next steps."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._open_chords: dict[str, Callable[[int], None]] = LRUCache(_MAX_OPEN_CHORDS)
        """By the id of its group, the function that writes the size of each chord that is being sent."""
        errbacks.intercept_inline_errbacks(self)
        bulk.install()

    def as_uri(self, include_password: bool = False) -> str:
        return "receiver.celery:Backend"

    def mark_as_done(self, task_id: str, result: Any, request: Any = None, *arguments: Any, **options: Any) -> None:
        """Store a success. From this call on, what the running task stores is collected as part of its outcome.

        Raises EncodeError for an eager async task that has not run. That class is used because it is the only one that
        the tracer, at this point, turns into a failure of the task.
        """
        # Our hook for `apply()` awaits an async task. Without it, `result` is a coroutine that has never started.
        is_unhooked_eager_call = getattr(request, "is_eager", False) and awaiting.EAGER_TASK_NAME.get() is None
        if is_unhooked_eager_call and awaiting.is_unstarted_coroutine(result) and uses_our_transport(self.app):
            result.close()
            raise EncodeError(_IMPORTED_TOO_LATE.format(request.task))
        _note_task_ended(task_id)
        super().mark_as_done(task_id, result, request, *arguments, **options)
        if (collector := collecting.current_collector()) is not None and collector.celery_id == task_id:
            collector.has_succeeded = True

    def mark_as_failure(
        self,
        task_id: str,
        exc: object = None,
        traceback: str | None = None,
        request: Any = None,
        *arguments: Any,
        **options: Any,
    ) -> None:
        """Like `mark_as_done`, for a failure.

        A failure drops the states and steps that were collected so far (see `note_end`), except in two cases:

        - The caller passes no `request`, as in `backend.mark_as_failure(task_id, error)`. Celery then only stores the
          state, and neither calls errbacks nor fails the task's chain or chord, so the collected steps stay too.
        - A hook makes the call after the task has succeeded. As with Redis, a hook cannot take that success back.

        But if the worker reports a failure after the success, as for a time limit, that success is dropped.
        """
        collector = collecting.current_collector()
        # Celery has a `current_task` during a hook, but not when the worker reports a failure afterwards.
        keeps_success = collector is not None and collector.has_succeeded and self.app.current_task is not None
        _note_task_ended(task_id, failed=request is not None and not keeps_success)
        super().mark_as_failure(task_id, exc, traceback, request, *arguments, **options)
        if collector is not None and collector.celery_id == task_id and isinstance(exc, BaseException):
            collector.error = exc
        # The rest of the task's chain will never run. Chords that wait for those steps must count them as failed.
        members.fail_unreached_steps(self.app, getattr(request, "chain", None))

    def mark_as_retry(self, task_id: str, *arguments: Any, **options: Any) -> Any:
        _note_task_ended(task_id)
        return super().mark_as_retry(task_id, *arguments, **options)

    def mark_as_revoked(
        self, task_id: str, reason: str = "", request: Any = None, *arguments: Any, **options: Any
    ) -> None:
        """Like `mark_as_done`, for a revocation.

        If the task's chain is in the header of a chord, that chord fails. In plain Celery, it would wait for ever.
        """
        _note_task_ended(task_id)
        super().mark_as_revoked(task_id, reason, request, *arguments, **options)
        if getattr(request, "chain", None):
            notify_chord_only = {"store_result": False, "call_errbacks": False, "state": states.REVOKED}
            super().mark_as_failure(task_id, TaskRevokedError(reason), request=request, **notify_chord_only)
            members.fail_unreached_steps(self.app, request.chain)

    def _store_result(
        self, task_id: str, result: object, state: str, traceback: str | None = None, request: Any = None, **_: object
    ) -> object:
        """Commit a state at once, or collect it if the running task has finished. A collected success is final.

        Raises EncodeError for a value that is too large, with which the tracer fails the task.
        """
        row = self._build_state(task_id, result, state, traceback, request)
        if (collector := collecting.collector_if_task_ended()) is None:
            running_collector = collecting.current_collector()
            # A task's function can still be running, and call `update_state`, after its final state has been stored.
            # The task would then look unfinished for good. So the SQL gets the age of this run, and skips the write if
            # an outcome other than RETRY was stored since the run began.
            age_s = running_collector.age_s if running_collector else None
            statements = results.write_state(row.id, row.state, row.content, row.expires_s, age_s)
            own_connection.commit(None, statements)
        elif row.id not in collector.states or collector.states[row.id].state != states.SUCCESS:
            collector.states[row.id] = row
        return result

    def _build_state(
        self, task_id: str, result: object, state: str, traceback: str | None, request: Any
    ) -> BackendState:
        meta = self._get_result_meta(result, state, traceback, request) | {"task_id": task_id}
        if getattr(request, "chord", None):
            meta["root_id"] = getattr(request, "root_id", None)  # the chord's body inherits it from a member
        collector = collecting.current_collector()
        raised = collector.error if collector is not None and collector.celery_id == task_id else None
        if raised is not None and state in states.EXCEPTION_STATES and not self._is_exception(result):
            meta[_RAISED_FIELD] = failures.serialize_exception(raised)
        serialized = self.encode(meta)
        if len(serialized) > MAX_MESSAGE_BYTES and state in states.EXCEPTION_STATES:
            error = self._exception_in(meta)
            truncated = {
                "result": error and failures.serialize_exception(error),
                "traceback": failures.truncate_traceback(traceback),
            }
            serialized = self.encode(meta | truncated)
        elif len(serialized) > MAX_MESSAGE_BYTES and (size := len(self.encode(result))) > MAX_MESSAGE_BYTES:
            raise EncodeError(
                f"the value of task {task_id} has {size} bytes, but at most {MAX_MESSAGE_BYTES} are allowed; store the"
                " data elsewhere, and return its key"
            )
        # A state with the flag `secondhand` never replaces a stored success. It is for one that does not come from its
        # task's own run, and for anything but a success from an operator's retry. While that retry runs, an operator
        # can mark the original task as succeeded, and that must stand.
        is_own_state = collector is not None and not collector.secondhand and task_id == collector.celery_id
        is_unsuccessful_retry = collector is not None and collector.is_retry and state != states.SUCCESS
        secondhand = not is_own_state or is_unsuccessful_retry
        content = contents.encode_content(serialized, is_encrypted=encrypted.is_state_encrypted())
        return BackendState(stored_id(task_id), stored_id(state), content, self._expires_s, secondhand)

    def meta_from_decoded(self, meta: dict[str, Any]) -> dict[str, Any]:
        """Unlike Celery, also read a failure for which `update_state` has stored something else than an exception.

        Otherwise, nobody could even learn that state, and the task's chord would never call its errbacks.
        """
        if meta["status"] in self.EXCEPTION_STATES:
            meta["result"] = self._exception_in(meta)
        return meta

    @reraising_interruption()
    def _exception_in(self, meta: dict[str, Any]) -> Any:
        """Return the stored exception, or else the task's own, or else the error from decoding what is stored."""
        try:
            return self.exception_to_python(meta["result"])
        except Exception as decode_error:  # noqa: BLE001 - its class depends on what the application has stored
            return self.exception_to_python(meta[_RAISED_FIELD]) if _RAISED_FIELD in meta else decode_error

    @reraising_interruption()
    def _is_exception(self, result: object) -> bool:
        try:
            self.exception_to_python(result)
        except Exception:  # noqa: BLE001 - as in `_exception_in`
            return False
        return True

    @property
    def _expires_s(self) -> int:
        """The setting `result_expires` in seconds. As in Celery, results never expire with None or 0."""
        return min(math.ceil(float(self.expires or 0)) or NEVER_S, NEVER_S)

    def _get_task_meta_for(self, task_id: str) -> dict[str, Any]:
        result_id = stored_id(task_id)
        if content := _collected_content(result_id):
            return self.meta_in(content)
        if content := bulk.read_content(result_id):
            return self.meta_in(_load_whole_content(result_id, content))
        return {"status": states.PENDING, "result": None}

    def mget(self, keys: Sequence[bytes]) -> list[bytes | str | None]:
        """Return the state for each key of `get_key_for_task` as `decode_result` takes it, or None if there is none."""
        ids = [stored_id(self._strip_prefix(key)) for key in keys]
        stored = dict(self.read(results.READ, ids))
        contents_by_key = [_collected_content(result_id) or stored.get(result_id) for result_id in ids]
        return [None if content is None else _unpack_content(content) for content in contents_by_key]

    def get(self, key: bytes) -> bytes | str | None:
        return self.mget([key])[0]

    def wait_for(
        self, task_id: str, *arguments: Any, on_interval: Callable[[], object] | None = None, **options: Any
    ) -> Any:
        """Poll until a task is ready. As with Redis, `on_interval` is also called after the last poll.

        `AsyncResult.get` uses that callback to raise the error of a parent. Without the last call, the timing would
        decide whether a chord raises the exception of a task in its header, or a ChordError.
        """
        wait = WaitHint()

        def after_miss() -> None:
            wait.write_once([stored_id(task_id)])
            if on_interval is not None:
                on_interval()

        meta = super().wait_for(task_id, *arguments, on_interval=after_miss, **options)
        if on_interval is not None and meta["status"] != states.SUCCESS:
            on_interval()
        return meta

    def get_many(
        self,
        task_ids: Collection[str],
        *,
        timeout: float | None = None,
        interval: float | None = 0.5,
        on_message: Callable[[dict[str, Any]], object] | None = None,
        on_interval: Callable[[], object] | None = None,
        max_iterations: int | None = None,
        READY_STATES: Collection[str] = states.READY_STATES,  # noqa: N803 - Celery's name
        **_: object,
    ) -> Iterator[tuple[str, dict[str, Any]]]:
        """Yield each of these tasks once it is ready. Raises Celery's TimeoutError."""
        waiting = {stored_id(task_id): task_id for task_id in task_ids}
        deadline, polls = time.monotonic() + (math.inf if timeout is None else timeout), 0
        wait = WaitHint()
        while True:
            for result_id, content in self.read(results.READ_READY, list(waiting), states=tuple(READY_STATES)):
                meta = self.meta_in(content)
                if on_message is not None:
                    on_message(meta)
                yield waiting.pop(result_id), meta
            if not waiting or (polls := polls + 1) == max_iterations:
                return
            if (left_s := deadline - time.monotonic()) <= 0:
                raise self.TimeoutError(f"Operation timed out ({timeout})")
            wait.write_once(waiting)
            if on_interval is not None:
                on_interval()
            time.sleep(min(0.5 if interval is None else interval, left_s))

    def read(self, query: str, ids: Sequence[str], **more: object) -> Iterator[tuple[str, str]]:
        """Yield the stored ids that a query of `results` finds, with their whole contents. Not for applications."""
        for result_id, content in bulk.read_in_batches(query, ids, **more):
            yield result_id, _load_whole_content(result_id, content)

    def meta_in(self, content: str) -> dict[str, Any]:
        """Return Celery's description of a task's state from a whole content. Not for applications."""
        meta: dict[str, Any] = self.decode_result(_unpack_content(content))
        return meta

    def _forget(self, task_id: str) -> None:
        result_id, collector = stored_id(task_id), collecting.current_collector()
        if collector is not None and result_id in collector.states:
            # The state is not committed yet. With `expires_s=0`, it is written as already expired.
            collector.states[result_id] = msgspec.structs.replace(collector.states[result_id], expires_s=0)
        own_connection.commit(None, [results.forget(result_id, results.TASK_PART)])

    def _save_group(self, group_id: str, result: Any) -> Any:
        content = contents.encode_content(self.encode({"result": result.as_tuple()}))
        own_connection.commit(None, results.write_group(stored_id(group_id), content, self._expires_s))
        return result

    def _restore_group(self, group_id: str) -> dict[str, Any] | None:
        for _, content in self.read(results.READ, [stored_id(group_id)], part=results.GROUP_PART):
            return {"result": result_from_tuple(self.decode(contents.decode_content(content))["result"], self.app)}
        return None

    def _delete_group(self, group_id: str) -> None:
        own_connection.commit(None, [results.forget(stored_id(group_id), results.GROUP_PART)])

    def apply_chord(self, header_result_args: Sequence[Any], body: Any, **options: Any) -> None:
        """Write the row that counts a chord's header, before any task of the header is sent.

        With another transport, as in tests, Celery polls with its task `chord_unlock` instead.
        """
        if self.app in celery_apps():
            group_id, header = header_result_args[:2]
            self._open_chords[group_id] = chords.begin_chord(self.app, group_id, header, body)
        else:
            super().apply_chord(header_result_args, body, **options)

    def set_chord_size(self, group_id: str, chord_size: int) -> None:
        """Write the size of a chord's header. Celery also calls this for a group that ends a chain in the header.

        Such a group is no chord, and is ignored.
        """
        if (write_size := self._open_chords.pop(group_id, None)) is not None:
            write_size(chord_size)

    def add_to_chord(self, group_id: str, result: Any) -> None:
        """Let the chord of the running task wait for one more member. A chord that Celery polls cannot."""
        if self.app in celery_apps():
            chords.add_member(self.app, group_id, result.id)
        else:
            super().add_to_chord(group_id, result)

    def on_chord_part_return(self, request: Any, state: str, result: object, **_: object) -> None:
        """Report that a task of a chord's header has finished.

        The chord needs the member's value or exception even if Celery has not stored it, as with `ignore_result`. This
        method then stores that state itself, as already expired: `AsyncResult` does not see it, but the chord does.
        """
        if not (request.id and request.group):
            return
        member_id, succeeded = stored_id(request.id), state == states.SUCCESS
        with members.collector_for(self.app, request) as collector:
            stored = collector.states.get(member_id)
            # In the running task's collector, a missing state means that Celery has stored none. A caller such as a web
            # process gets a new, empty collector instead, although Celery may just have committed the member's state.
            # Writing a failure again there, as expired, would overwrite the committed one and hide it from
            # `AsyncResult`. Writing a success again is harmless, because a secondhand state never replaces a success.
            is_known_unstored = stored is None and collector is collecting.current_collector()
            has_no_collected_success = stored is None or stored.state != states.SUCCESS
            if (succeeded and has_no_collected_success) or is_known_unstored:
                row = self._build_state(request.id, self.encode_result(result, state), state, None, request)
                collector.states[member_id] = msgspec.structs.replace(row, expires_s=0)
            members.report_member(collector, request, succeeded=succeeded)


def _note_task_ended(task_id: str, *, failed: bool = False) -> None:
    """Begin to collect states if `task_id` is the running task. Another task, such as an eager call, is ignored."""
    if (collector := collecting.current_collector()) is not None:
        collector.note_end(task_id, failed=failed)


def _collected_content(result_id: str) -> str | None:
    """Return a state that is collected but not yet committed, so that hooks see it as with any other backend."""
    collector = collecting.current_collector()
    state = None if collector is None else collector.states.get(result_id)
    return state.content if state and state.expires_s else None


def _unpack_content(content: str) -> bytes | str:
    if contents.has_ciphertext(content):
        note_decrypted()  # a task that reads this, as that of a chord does, is encrypted from now on
    return contents.decode_content(content)


def _load_whole_content(result_id: str, content: str) -> str:
    """Return a content, and read its pieces if it only refers to them. Raises BackendError if one is missing."""
    if not (parts := results.referenced_parts(content)):
        return content
    rows = own_connection.fetch(results.READ_PIECES, {"id": result_id, "parts": tuple(parts)})
    if (whole := results.join_pieces(content, [piece for (piece,) in rows])) is None:
        raise BackendError(f"the large result of {result_id} is missing in receiver_results, as after a restore")
    return whole


def is_used_by(celery: Any) -> bool:
    """Whether a Celery app has this backend. Unlike `celery.backend`, this makes no instance of another one."""
    with suppress(ImproperlyConfigured, ImportError):
        backend_class, _ = backends.by_url(celery.backend_cls or celery.conf.result_backend, celery.loader)
        return isinstance(backend_class, type) and issubclass(backend_class, Backend)
    return False
