"""Run Celery's hooks, signals and next steps for a task outcome that Celery's tracer has not seen.

An `outcome` here is the field `end` of an announcement: a dict with Orbit's `state` and error `code`, and possibly the
task's value, its exception (`error`), or the `signal` that has terminated it. With our result backend, it can also have
the ended task's idempotency `key`, and the flag COMMITTED.
"""

from __future__ import annotations

import time
from collections.abc import Collection
from contextlib import suppress
from functools import partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final, NoReturn

from celery import states
from celery.app.task import Context
from celery.exceptions import Reject, WorkerLostError
from celery.worker.state import revoked
from kombu.exceptions import EncodeError

from orbit.sdk.runner.handlers import Withdrawn
from receiver.celery import failures
from receiver.celery.messages import steps, values
from receiver.celery.sending import collecting, late_retries
from receiver.celery.tracer.run import COMMITTED, TracedRun
from receiver.celery.tracer.task_proxy import FailedTaskProxy
from receiver.flows.records.results.rows import stored_id
from receiver.outbox.records.revocations import REVOKED

if TYPE_CHECKING:
    from collections.abc import Mapping

    from receiver.celery.sending.collecting import OutcomeCollector

_NO_POOL: Final = SimpleNamespace(terminate_job=lambda *_: None)
"""Replaces Celery's pool in `Request.terminate`, because the task's process is already gone."""


class AnnouncementRun(TracedRun):
    """Passes a known outcome through Celery's request and tracer, without calling the task's function."""

    def announce(self, outcome: Mapping[str, Any]) -> None:
        """Tell the result backend, the callbacks and the signals how the task has ended."""
        with self._propagating_first_sent():
            self._announce(outcome, final_states={states.SUCCESS, states.FAILURE})

    def announce_with_backend(self, outcome: Mapping[str, Any], key: str, collector: OutcomeCollector) -> None:
        """Like `announce`, but with our result backend, so the state and the next steps go to `collector`.

        The next steps' keys are derived from `key`, which must be the same in each attempt.
        """
        if outcome.get(COMMITTED):  # only hooks and signals are left to do, so hide the next steps from the tracer
            self._request_dict.update(callbacks=None, chain=None, chord=None)
        link_id_seed = steps.lineage_of(self._message, key).link_id_seed
        steps.freeze_nested_links(self._task.app, self._request_dict, link_id_seed)
        # `_propagating_first_sent` must not get the announcement's own key. Its key finds the outbox row that says when
        # the work was sent, and the announcement's row is newer than the task's.
        with self._tracking_steps(key, collector.task_id), self._propagating_first_sent(outcome.get("key")):
            self._announce(outcome, final_states={states.SUCCESS})
        # The task's state is already committed, so drop the copy that the tracer has just stored. With `ignore_result`,
        # the tracer stores none, so a collected state is a hook's, and stays.
        if outcome.get(COMMITTED) and self._stores_result:
            collector.states.pop(stored_id(self._request.id), None)

    def _announce(self, outcome: Mapping[str, Any], *, final_states: Collection[str]) -> None:
        """Call the code of Celery that fits the outcome.

        A failure is not announced if the result backend already has one of `final_states` for the task. With another
        backend, these include FAILURE, which means that Celery has already reported the failure. With ours, FAILURE
        does not prove that: it may come from `update_state`, or from an `exactly_once` transaction whose hooks have yet
        to run.
        """
        task, request = self._task, self._request
        if outcome["state"] == "SUCCEEDED":
            self._announce_success(values.decode_return_value(outcome, task.app.conf))
        elif self._stores_result and self._stored_state() in final_states:
            # The task has finished in Celery after all: only the worker's report to Orbit was lost, or an operator's
            # retry has overtaken this announcement. But the stored state can also be that of an earlier task with the
            # same id, and a chord would then wait for ever. So the chord is told of the failure, which it ignores if it
            # has the success.
            if collecting.current_collector() is not None and self._request_dict.get("chord"):
                task.backend.on_chord_part_return(
                    Context(self._request_dict), states.FAILURE, _worker_lost_error(outcome)
                )
        elif "error" in outcome:
            error = failures.restore_exception(outcome, task)
            if isinstance(error, Reject):  # the tracer leaves this to a worker, and stores nothing
                self._fail(error)
            else:
                self._announce_exception(error)
        elif "signal" in outcome:
            request.time_start = time.time()  # or Celery would wait until the task begins
            request.terminate(_NO_POOL, outcome["signal"])
        elif outcome["state"] == "CANCELLED" or outcome["code"] == REVOKED:
            # Let `receive` find the id in Celery's set of revoked tasks, so that Celery reports the revocation. Its
            # Withdrawn only serves to keep a task from running.
            revoked.add(request.id)
            with suppress(Withdrawn):
                self.receive()
        elif outcome["code"] == "EXECUTION_DEADLINE":
            self._time_out()
        else:
            self._fail(_worker_lost_error(outcome))

    def _announce_success(self, value: object) -> None:
        try:
            self._trace(lambda *_, **__: value)
        except EncodeError as error:  # a next step cannot take the value, so Celery fails the task
            self._announce_exception(error)

    def _announce_exception(self, error: Exception) -> None:
        with late_retries.dropping(self._request_dict):
            self._trace(partial(_raise, error), propagate=False, proxy=FailedTaskProxy)


def _worker_lost_error(outcome: Mapping[str, Any]) -> Exception:
    error: Exception = WorkerLostError(f"the task is {outcome['state']} in Orbit: {outcome['code']}")
    return error


def _raise(error: Exception, /, *_: object, **__: object) -> NoReturn:
    raise error
