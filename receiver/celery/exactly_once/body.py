"""Run the body of a Celery task with `exactly_once=True`, in the transaction that stores its result.

This takes up to three stages:

1. The worker hands the message back as the task's result (`hand_back`).
2. The receiver calls the body in the transaction that stores that result (`run_body`). With our result backend, the
   task's outcome commits there too.
3. Hooks and signals must wait for that commit. So the transaction also sends an announcement. It is left out if nothing
   needs it, which the stored result calls `quiet`.

If a map calls a task with `exactly_once`, all those calls are one body.

If the worker or this process has another result backend, the announcement also stores the state and sends the next
steps.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NoReturn

from celery import group, states
from celery.app import trace
from celery.exceptions import Ignore, Retry
from kombu.exceptions import EncodeError

from orbit.sdk.errors import InvalidRequest
from receiver.app import exactly_once
from receiver.celery.exactly_once import exceptions, success_listeners
from receiver.celery.messages import values
from receiver.celery.messages.conversion import (
    MAP_TASKS,
    Message,
    build_announcement,
    find_exactly_once_task,
    hand_back_versions,
    require_our_backend,
)
from receiver.celery.results import packing
from receiver.celery.sending import collecting, writing
from receiver.celery.sending.collecting import OutcomeCollector
from receiver.celery.sending.writing import defer_successors
from receiver.celery.tracer import awaiting, errbacks
from receiver.celery.tracer.run import COMMITTED, TracedRun
from receiver.core.handler import hand_backs
from receiver.core.handler.function import UserFunction
from receiver.core.handler.guard import NotAllowed
from receiver.core.handler.router import NoRoute
from receiver.core.inbox.attempts import Retrying, attempt_of

if TYPE_CHECKING:
    from collections.abc import Mapping

    from msgspec import Raw

    from orbit.protocol.events.event import Event
    from receiver.core.handler.transaction import SyncTransaction

_ASYNC_BODY_MESSAGE: Final = (
    "a task of Celery with exactly_once cannot be async, because its transaction blocks: replace the option with"
    " @once(session=...), or use a plain def"
)


def hand_back(task: Any, message: Message, payload: Raw, task_id: str, *, needs_value: bool) -> object:
    """Return the worker's result, which has the message. `needs_value` says if the backend or a step gets the value."""
    # A collector is only active with our result backend.
    commits_outcome = collecting.current_collector() is not None
    skips_announcement = (commits_outcome or not needs_value) and not success_listeners.has_listeners(task)
    versions = hand_back_versions(message, commits_outcome=commits_outcome)
    return exactly_once.hand_back(task_id, versions, payload, quiet=skips_announcement)


def run_body(
    celery: Any, task: Any, message: Message, tx: SyncTransaction, event: Event, *, has_our_backend: bool
) -> None:
    """Call the body in the receiver's transaction `tx`, and write its outcome and its announcement there.

    If the body fails, this raises what `translate_exception` makes of its exception.
    """
    run, attempt = _BodyRun(task, message), attempt_of(event.event_id)
    if (called_task := find_exactly_once_task(celery, message)) is None:
        raise NoRoute  # a map of a task that has lost the option, or that only a newer release knows
    extra_kwargs = {"tx": tx} if exactly_once.takes_tx(called_task.run) else {}
    execute = partial(run.execute_body, called_task, extra_kwargs, attempt)
    skips_announcement = hand_backs.can_skip_announcement(event)
    # The format tag CELERY_WITH_END means that the worker had our result backend, and so expects the outcome to commit
    # with the body. Go by that tag, and not only by this process's setting, which may have changed since. A replay then
    # sends the next steps in the same way as the first time, and so with the same idempotency keys.
    commits_outcome = hand_backs.handed_back_versions(event) == hand_backs.CELERY_WITH_END
    try:
        if commits_outcome and has_our_backend:
            collector = OutcomeCollector(event.task_id, message["headers"]["id"])
            with run.collecting_body(event.key or event.task_id, collector):
                end = execute(skips_announcement=skips_announcement)
            _write_outcome_in_transaction(tx, event, collector)
            if end:
                announcement = build_announcement(message, **end, **{COMMITTED: True})
                writing.write(require_our_backend(announcement, message["queue"]))
        else:
            if skips_announcement and commits_outcome and run.needs_value:
                # The worker expected us to store the value and pass it on. Without our backend, the announcement must.
                skips_announcement = False
            if end := execute(skips_announcement=skips_announcement):
                writing.write(build_announcement(message, **end))
    except (EncodeError, InvalidRequest) as error:
        # A value that cannot be announced counts as the body's exception.
        raise exceptions.translate_exception(error, task, delivered=attempt > 0) from None


def _write_outcome_in_transaction(tx: SyncTransaction, event: Event, collector: OutcomeCollector) -> None:
    from receiver.core.handler.transaction import call_of
    from receiver.flows.commit_hook import add_outcome  # a process that only defines tasks need not load these

    outcome, prior_writes = packing.pack_without_limit(collector)
    for writes in prior_writes:
        writing.write_row(None, writes)
    if not collector.is_empty:
        add_outcome(call_of(tx).dbapi.transaction, event, outcome)


class _BodyRun(TracedRun):
    """A run of a message that stops Celery's tracer right after the body, before any hook is called."""

    def execute_body(
        self, called_task: Any, extra_kwargs: Mapping[str, object], attempt: int, *, skips_announcement: bool
    ) -> dict[str, Any] | None:
        """Run only the body, between the signals `task_prerun` and `task_postrun`. Raises its translated exception.

        `called_task` is the task itself, or the one that a map calls. `attempt` counts the deliveries of the result,
        and is 0 outside of one.

        Return the field `end` for the announcement. Return None if there is none to send, because the body has raised
        Ignore, or because it has succeeded and the caller `skips_announcement`.
        """
        from receiver.core.handler.unwritten import note_return  # a process that only defines tasks needs no SQLAlchemy

        task = self._task
        # A retry of the body is another delivery of the same result, so each earlier delivery counts as a retry.
        self._request_dict["retries"] = (self._request_dict.get("retries") or 0) + max(attempt - 1, 0)
        function = (
            partial(_run_map, task, partial(called_task, **extra_kwargs))
            if task.name in MAP_TASKS
            else partial(task, **extra_kwargs)
        )

        def body(*args: object, **kwargs: object) -> NoReturn:
            try:
                task.before_start(*self._tracer_arguments[:3])  # the task's id, args and kwargs
                value = function(*errbacks.restore_arguments(task, self._request_dict, args), **kwargs)
                _refuse_coroutines(value if task.name in MAP_TASKS else [value])
                # Under `celery worker`, a hook or a listener might commit the body's unflushed changes. Here, hooks run
                # later, and `task_postrun` has no state, so its listener may discard what it would commit there.
                note_return(UserFunction(called_task.run).line)
                if collecting.current_collector() is not None:
                    self._send_steps_and_store(value)
            except Exception as error:  # noqa: BLE001 - raised below
                translated = exceptions.translate_exception(error, task, delivered=attempt > 0)
                if isinstance(translated, Retrying) and isinstance(error, Retry):  # for Celery, Reject is no retry
                    # This calls `on_retry` and its signal. A stored state would only be rolled back.
                    trace.TraceInfo(states.RETRY, error).handle_retry(task, task.request, store_errors=False)
                raise _BodyFinished(None, translated) from None
            raise _BodyFinished(value, None)

        began = time.monotonic()
        # `defer_successors` drops the message that `self.retry()` sends, because the same result is delivered again
        # instead.
        with self._propagating_first_sent(), defer_successors(self._request_dict):
            try:
                self._trace(body, eager=True)
            except _BodyFinished as finished:
                value, error = finished.args
            if isinstance(error, Ignore):
                return None
            if error is not None:
                raise error
        if skips_announcement:
            success_listeners.log_after_commit(self._request, value, time.monotonic() - began)
            return None
        return self._success_outcome(value)

    def collecting_body(self, key: str, collector: OutcomeCollector) -> AbstractContextManager[object]:
        """Return a context that collects the outcome of `execute_body`.

        The keys of the next steps are derived from the task's `key`, and so match in every attempt.
        """
        stack = ExitStack()
        stack.enter_context(collecting.collect_into(collector))
        stack.enter_context(self._tracking_steps(key, collector.task_id))
        return stack

    def _send_steps_and_store(self, value: object) -> None:
        """Send the callbacks and the chain's next task, and store the success, as the tracer does before the hooks.

        The hooks must wait for the COMMIT, and the tracer cannot be stopped just before them without sending
        `task_postrun` with a success. So this repeats that part of it.
        """
        task, request = self._task, self._task.request
        priority = request.delivery_info.get("priority") if task.app.conf.task_inherit_parent_priority else None
        options = {"parent_id": request.id, "root_id": request.root_id or request.id, "priority": priority}
        links = [task.app.signature(link) for link in request.callbacks or ()]
        if len(links) > 1:  # the tracer sends those that are no groups as one more group
            others = [link for link in links if not isinstance(link, group)]
            links = [link for link in links if isinstance(link, group)]
            if others:
                links.append(group(others, app=task.app))
        for link in links:
            link.apply_async((value,), **options)
        if request.chain:
            task.app.signature(request.chain[-1]).apply_async((value,), chain=request.chain[:-1], **options)
        task.backend.mark_as_done(request.id, value, request, self._stores_result)

    def _success_outcome(self, value: object) -> dict[str, Any]:
        """Return the field `end` for the announcement of a success. Raises EncodeError."""
        app, context = self._task.app, self._request_dict
        next_steps = [*(context.get("chain") or ())[-1:], *(context.get("callbacks") or ())]
        serializers = [*(values.serializer_of(app, step) for step in next_steps), self._task.serializer]
        is_stored = self._stores_result or bool(context.get("chord"))
        return values.success_outcome(value, app.conf, serializers, is_stored=is_stored, is_passed_on=bool(next_steps))


def _refuse_coroutines(returned: Any) -> None:
    """Raise NotAllowed if the body has returned a coroutine, which nobody would await."""
    if coroutines := [value for value in returned if awaiting.is_unstarted_coroutine(value)]:
        for coroutine in coroutines:
            coroutine.close()
        raise NotAllowed(_ASYNC_BODY_MESSAGE)


def _run_map(map_task: Any, function: Callable[..., object], /, *, task: object, it: Any) -> list[object]:
    """Do the work of `celery.map` or `celery.starmap`, whose own code could not pass `tx`."""
    if map_task.name == "celery.map":
        return [function(item) for item in it]
    return [function(*item) for item in it]


class _BodyFinished(BaseException):
    """Carries a body's value and exception out of the tracer, before that stores a state or calls a hook."""
