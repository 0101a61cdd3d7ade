"""Run a Celery task with our result backend, and attach its outcome to the result that the worker reports to Orbit.

An attempt has an *uncertain effect* (`context.effect_uncertain`) if an earlier one may have done the work, as after a
crash. Unless it succeeds or is retried, Orbit then puts the task into NEEDS_REVIEW, where an operator decides.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

import msgspec
from msgspec import Raw

from orbit.protocol import marker
from orbit.protocol.limits import Limits
from orbit.sdk.runner.handlers import WorkerCancelled, WorkerFailure
from orbit.sdk.usercode.results import TooLarge, Unfit, text_of
from receiver.app.encrypted import encrypt_failure_details, encrypt_to_members
from receiver.celery.messages import encrypted, large
from receiver.celery.results import packing
from receiver.celery.sending import collecting, writing
from receiver.celery.tracer import receipts
from receiver.celery.tracer.run import NON_FINAL_CODES, continuation_fields
from receiver.encryption.cipher import max_ciphertext_length
from receiver.flows.outcome import TaskOutcome, build_result

if TYPE_CHECKING:
    from orbit.sdk.runner.handlers import TaskContext
    from receiver.celery.sending.collecting import OutcomeCollector


def run_and_attach_outcome(
    work: Callable[[], object],
    collector: OutcomeCollector,
    headers: Mapping[str, Any],
    context: TaskContext,
    *,
    keeps_value: bool = False,
) -> object:
    """Call `work`, and return its value or raise its failure, with the collected outcome attached if there is one.

    After an exception other than WorkerFailure or WorkerCancelled, the task needs a review, and nothing of its outcome
    takes effect.

    The value and the outcome share the size limit of one result. Celery reads the value from the state in the outcome,
    so the result can do without it. It is left out if it has no valid JSON or is large, unless an `on_success` function
    needs it (`keeps_value`).
    """
    try:
        with collecting.collect_into(collector):
            value = work()
    except (WorkerFailure, WorkerCancelled) as stop:
        if (context.effect_uncertain or receipts.has_committed_exactly_once()) and stop.code in NON_FINAL_CODES:
            # A review would be needless: a task that gets another attempt after a crash may run twice, and its retry is
            # just one more run. See `continuation_fields`.
            return build_result(
                _pack_and_write(collector, headers, packing.AVAILABLE_BYTES),
                context.task_id,
                **continuation_fields(stop),
            )
        if encrypted.is_encrypted_run() or not collector.is_empty:
            _attach_to_failure(stop, collector, headers, context)
        raise
    if collector.is_empty and (marker.is_in_value(context.task_id, value) or not encrypted.is_encrypted_run()):
        return value
    # The value will be nested one level deeper in the result, so it is checked against Orbit's limits inside a list.
    try:
        value_json = (text_of([value], Limits()) or "")[1:-1].encode() if value is not None else b""
    except (TooLarge, Unfit):
        if keeps_value:
            # Return what has just failed the check, so that Orbit's runner refuses it too, and reports the reason.
            return [value]
        value_json = b""
    if len(value_json) > packing.AVAILABLE_BYTES // 4 and not keeps_value:
        value_json = b""
    if value_json and encrypted.is_encrypted_run():
        outcome = _pack_and_write(collector, headers, packing.AVAILABLE_BYTES - max_ciphertext_length(len(value_json)))
        return build_result(outcome, context.task_id, **encrypt_to_members(value_json))
    outcome = _pack_and_write(collector, headers, packing.AVAILABLE_BYTES - len(value_json))
    return build_result(outcome, context.task_id, **({"value": Raw(value_json)} if value_json else {}))


def _attach_to_failure(
    stop: WorkerFailure | WorkerCancelled, collector: OutcomeCollector, headers: Mapping[str, Any], context: TaskContext
) -> None:
    """Put the outcome into the details of a failure, or send it in a task of its own if those would get lost.

    They get lost if the effect is uncertain: the task goes to NEEDS_REVIEW, and that event carries no details. A
    carrier then brings the outcome. None is sent if the outcome is empty, or if Orbit will make another attempt, which
    has an outcome of its own.
    """
    outcome = _pack_and_write(collector, headers, packing.AVAILABLE_BYTES)
    if encrypted.is_encrypted_run():
        stop.details = encrypt_failure_details(stop.details)
    has_next_attempt = getattr(stop, "retryable", False) and context.attempt_number < context.max_attempts
    if not context.effect_uncertain:
        stop.details = build_result(outcome, context.task_id, **stop.details or {})
    elif not (has_next_attempt or collector.is_empty):
        # The carrier commits before Orbit has heard of this failure. If this worker dies in between, a further attempt
        # may still succeed. So the states are marked `secondhand`, and never replace a success.
        states = [msgspec.structs.replace(state, secondhand=True) for state in outcome.states]
        writing.write(packing.make_carrier_task(msgspec.structs.replace(outcome, states=states), headers))


def _pack_and_write(collector: OutcomeCollector, headers: Mapping[str, Any], max_bytes: int) -> TaskOutcome:
    outcome, prior_writes = packing.pack(collector, headers, max_bytes)
    for writes in prior_writes:
        writing.write_row(None, large.with_delayed_pruning(writes), transactional=False)
    return outcome
