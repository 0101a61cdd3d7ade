"""Note Celery's signals, in whichever process they are sent."""

import threading

from celery import signals

from tests.support.celery_compared.notes import note

sending = threading.local()
"""`scenario` is the name of the one that runs in this thread."""

OF_WORKERS = (
    "celeryd_init",
    "celeryd_after_setup",
    "worker_init",
    "worker_process_init",
    "worker_ready",
    "worker_shutting_down",
    "worker_process_shutdown",
    "worker_shutdown",
    "after_setup_logger",
    "after_setup_task_logger",
)


def step(task, what, *details, task_id=None, request=None):
    """Note a step of one run of a task."""
    request = request or task.request
    said = " ".join([what, *map(str, details)])
    note(what, task_id=task_id or request.id, task=task.name, retries=request.retries or 0, step=said[:200])


@signals.before_task_publish.connect
def _publishing(sender, headers, body, **_):
    # The first version of Celery's protocol has everything in the body.
    fields = headers if "id" in headers else body | {"argsrepr": repr(tuple(body["args"]))}
    by = getattr(sending, "scenario", None) or fields.get("parent_id")
    note("publish", task_id=fields["id"], task=sender, retries=fields["retries"], args=fields["argsrepr"], by=by)
    if sender == "traced":
        headers["trace"] = "added by a signal"


@signals.after_task_publish.connect
def _published(sender, headers, exchange, routing_key, **_):
    note("after_task_publish", task_id=headers.get("id"), said=[sender, exchange, routing_key])


@signals.task_received.connect
def _received(request, **_):
    note("task_received", task_id=request.id, said=[request.name, request.argsrepr])


@signals.task_unknown.connect
def _unknown(name, **_):
    note("task_unknown", name=name)


@signals.task_prerun.connect
def _prerun(sender, args, kwargs, **_):
    step(sender, "task_prerun", list(args), kwargs)


@signals.task_postrun.connect
def _postrun(sender, state, **_):
    step(sender, "task_postrun", state)


@signals.task_success.connect
def _success(sender, result, **_):
    # A scenario compares the members of a dictionary one by one, so that a difference names its member.
    step(sender, "task_success", "{...}" if isinstance(result, dict) else repr(result))


@signals.task_failure.connect
def _failure(sender, task_id, exception, **_):
    step(sender, "task_failure", type(exception).__name__, task_id=task_id)


@signals.task_retry.connect
def _retry(sender, request, reason, **_):
    step(sender, "task_retry", f"in {reason.when} s", type(reason.exc).__name__, request=request)


@signals.task_revoked.connect
def _revoked(sender, request, terminated, expired, **_):
    step(sender, "task_revoked", f"{terminated=} {expired=}", request=request)


@signals.task_internal_error.connect
def _internal_error(sender, task_id, exception, **_):
    step(sender, "task_internal_error", type(exception).__name__, task_id=task_id)


def _of_worker(signal, **given):
    note(signal.name, arguments=sorted(given))


for _name in OF_WORKERS:
    getattr(signals, _name).connect(_of_worker)
