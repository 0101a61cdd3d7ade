"""Run a task with our result backend, and put its collected end into its report to Orbit."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

import msgspec
from msgspec import Raw

from orbit.protocol.limits import Limits
from orbit.sdk.runner.handlers import WorkerCancelled, WorkerFailure
from orbit.sdk.usercode.results import TooLarge, Unfit, text_of
from receiver.app.encrypted import encrypt_failure_details, encrypt_to_members
from receiver.app.exactly_once import is_hand_back_value
from receiver.celery.messages import encrypted, large
from receiver.celery.results import packing
from receiver.celery.sending import collecting, writing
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
    """Call `work`, and return its value or raise its failure, with the end if anything follows from it.

    After any other exception the task needs a review, and nothing of its end happens. A value that leaves no room for
    the end is left out, unless a result function needs it, which `keeps_value` says.
    """
    try:
        with collecting.collect_into(collector):
            value = work()
    except (WorkerFailure, WorkerCancelled) as stop:
        if context.effect_uncertain and stop.code in NON_FINAL_CODES:
            # After an attempt with an unknown effect, Orbit gives all but a success to a person. But the task allows
            # further attempts, and its retry is one.
            return build_result(
                _pack_and_write(collector, headers, packing.AVAILABLE_BYTES),
                context.task_id,
                **continuation_fields(stop),
            )
        if encrypted.is_encrypted_run() or not collector.is_empty:
            _attach_to_failure(stop, collector, headers, context)
        raise
    if collector.is_empty and (is_hand_back_value(context.task_id, value) or not encrypted.is_encrypted_run()):
        return value
    try:  # inside a list, because it will be one level deeper
        value_json = (text_of([value], Limits()) or "")[1:-1].encode() if value is not None else b""
    except (TooLarge, Unfit):
        if keeps_value:
            return [value]  # the runner refuses it, and says why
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
    outcome = _pack_and_write(collector, headers, packing.AVAILABLE_BYTES)
    if encrypted.is_encrypted_run():
        stop.details = encrypt_failure_details(stop.details)
    has_next_attempt = getattr(stop, "retryable", False) and context.attempt_number < context.max_attempts
    if not context.effect_uncertain:
        stop.details = build_result(outcome, context.task_id, **stop.details or {})
    elif not (has_next_attempt or collector.is_empty):
        # The task will need a review, whose event has no result. A further attempt may still succeed if we die now.
        states = [msgspec.structs.replace(state, secondhand=True) for state in outcome.states]
        writing.write(packing.make_carrier_task(msgspec.structs.replace(outcome, states=states), headers))


def _pack_and_write(collector: OutcomeCollector, headers: Mapping[str, Any], max_bytes: int) -> TaskOutcome:
    """Return the end, once all that it refers to is committed."""
    outcome, prior_writes = packing.pack(collector, headers, max_bytes)
    for writes in prior_writes:
        writing.write_row(None, large.with_delayed_pruning(writes), transactional=False)
    return outcome
