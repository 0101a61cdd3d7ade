"""The keys of steps, when a task runs twice and when its message is from 0.7.0."""

from receiver.celery.messages import steps
from receiver.outbox.keys import derive_key


def run(celery_id, key, message=None, *, step_ids=("next",)):
    lineage = steps.lineage_of(message or {}, key)
    return steps.StepTracker({"id": celery_id}, lineage, f"task for {key}", frozenset(step_ids))


def test_a_retry_sends_the_same_step_as_its_task():
    task = run("a", "first")
    retry = run("a", task.key_of("a", "celery"), task.inherited_fields({"id": "a", "retries": 1}))
    assert retry.key_of("next", "celery") == task.key_of("next", "celery")


def test_the_tasks_of_a_replacement_share_only_the_step_with_the_replaced_id():
    task = run("a", "first")
    left, right = (
        run(name, name, task.inherited_fields({"id": name, steps.NESTING_HEADER: 1}), step_ids=("a", "link"))
        for name in ("left", "right")
    )
    assert left.key_of("a", "celery") == right.key_of("a", "celery") == derive_key("step of first\na\ncelery\n1")
    assert left.key_of("link", "celery") != right.key_of("link", "celery")


def test_the_waiting_tasks_of_an_old_replacement_share_no_key():
    left, right = (run(name, name, {"lineage": "first"}) for name in ("left", "right"))
    assert left.key_of("next", "celery") != right.key_of("next", "celery")
