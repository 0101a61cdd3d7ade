"""Find out whether any hook or signal handler listens for the success of a Celery task with `exactly_once=True`.

The worker calls `has_listeners` and puts the answer into the task's result, instead of leaving it to the receiver, for
two reasons. The worker has the listeners that an announcement would reach, also those that are only connected in a
child process. And a result never changes, so a replay sends the same announcements as the first delivery, whatever code
it has.
"""

from __future__ import annotations

import logging
from contextvars import copy_context
from typing import TYPE_CHECKING, Any

from celery import signals
from celery.app import trace
from celery.fixups.django import DjangoWorkerFixup
from celery.utils.saferepr import saferepr

from receiver.core.handler.current import CURRENT_CALL
from receiver.core.handler.origin import REPLAYED_TASK

if TYPE_CHECKING:
    from receiver.core.inbox.calls import TransactionOutcome


def _has_hooks(task: Any) -> bool:
    return bool(trace.task_has_custom(task, "on_success") or trace.task_has_custom(task, "after_return"))


def has_listeners(task: Any) -> bool:
    """Whether Celery's tracer would call a hook, or a signal handler, after a success of this task."""
    if _has_hooks(task) or signals.task_success.has_listeners(task):
        return True
    handlers = signals.task_postrun._live_receivers(task)  # noqa: SLF001 - no public method says who listens
    # Celery's own handler for Django does not count. It only closes connections, and is called after the body anyway.
    return any(getattr(handler, "__func__", None) is not DjangoWorkerFixup.on_task_postrun for handler in handlers)


def log_after_commit(request: Any, value: object, runtime_s: float) -> None:
    """Log Celery's line for a success once the running body has committed. A replay does not repeat the line."""
    call = CURRENT_CALL.get()
    if call is None or REPLAYED_TASK.get() is not None or not trace.logger.isEnabledFor(logging.INFO):
        return
    fields = {
        "id": request.id,
        "name": request.name,
        "return_value": saferepr(value, request.task.resultrepr_maxsize),
        "runtime": runtime_s,
        "args": request.argsrepr,
        "kwargs": request.kwargsrepr,
    }
    context = copy_context()  # the log record takes the task's name from the context variables

    def log(ending: TransactionOutcome) -> None:
        # `committed` is about the whole transaction, and `succeeded` about this one call of a body in it.
        if ending.committed and call.succeeded:
            context.run(trace.info, trace.LOG_SUCCESS, fields)

    # These callbacks run when the transaction has ended. False means on the event loop, and not in the body's thread.
    call.outcome_callbacks.append((log, False))
