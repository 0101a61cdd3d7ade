"""Collect what a scenario has left: the steps of each task that it caused, their states, and their rows."""

import re
import time

from celery import current_app

from tests.support.celery_compared.notes import PATIENCE_S, noted, notes
from tests.support.processes.waiting import wait_until

_ID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
# How often it looks at the members of its chord depends on the machine.
_POLLING = "celery.chord_unlock"
_LOOK_S = 0.25
"""Each look at a result is a query, and many scenarios wait at once."""


def outcome(result):
    """Wait as an application does. Return the value, or the exception as text."""
    return attempt(lambda: result.get(timeout=PATIENCE_S))


def attempt(call):
    try:
        return call()
    except Exception as error:  # noqa: BLE001
        return f"raises {type(error).__name__}"


def ran(result, times=1):
    """Wait until the task's last signal has been sent, whether it stores a result or not."""
    noted("task_postrun", times, task_id=result.id)
    return result


def ready(result):
    deadline = time.monotonic() + PATIENCE_S
    while not result.ready():
        assert time.monotonic() < deadline, f"waited {PATIENCE_S} s for the result of {result.id}"
        time.sleep(_LOOK_S)
    return result


def run_or_discarded(result):
    """Wait until a worker has decided about a revoked task. Its state does not tell, because `revoke` sets that."""
    wait_until(
        lambda: any(notes(what=what, task_id=result.id) for what in ("task_revoked", "task_postrun")),
        f"a worker to take {result.id}",
        deadline_s=2 * PATIENCE_S,
    )
    # The sender's own object may have kept an earlier state.
    return current_app.AsyncResult(result.id)


def left_by(scenario):
    """Each run of a task under a name such as `add(2, 2)` or `add(2, 2) retry 1`, and each task's state."""
    sent = _compared_of(scenario)
    found, first = {}, {}
    for (task_id, task, retries), one in {(one["task_id"], one["task"], one["retries"]): one for one in sent}.items():
        label = _label(one)
        while label in found:
            label += " again"
        first.setdefault(task_id, label)
        # Two workers can run one message at the same time.
        steps = sorted(notes(task_id=task_id, task=task, retries=retries), key=lambda step: step["worker"] or "")
        found[label] = [step["step"] for step in steps if "step" in step]
    return found | {f"state of {label}": current_app.AsyncResult(task_id).state for task_id, label in first.items()}


def rows_of(scenario, written):
    """The values of those rows that the scenario or one of its tasks has written."""
    writers = {scenario, *(sent["task_id"] for sent in _compared_of(scenario))}
    return sorted(value for task_id, value in written if task_id in writers)


def without_ids(text, scenario):
    """Replace the id of each task with its name, so that references between tasks can be compared."""
    labels = {one["task_id"]: one["task"] for one in reversed(_sent_by(scenario))}
    return _ID.sub(lambda found: f"<{labels.get(found[0], 'id')}>", text)


def _compared_of(scenario):
    return [sent for sent in _sent_by(scenario) if sent["task"] != _POLLING]


def _sent_by(scenario):
    sent = notes(what="publish", by=scenario)
    seen = set()
    for one in sent:
        if one["task_id"] not in seen:
            seen.add(one["task_id"])
            sent += notes(what="publish", by=one["task_id"])
    # A retry has its first run's parent, or none.
    return [one for one in notes(what="publish") if one["task_id"] in seen]


def _label(sent):
    return f"{sent['task']}{sent['args']}" + (f" retry {sent['retries']}" if sent["retries"] else "")
