"""What the manual promises about functions without keys. All tasks share a database and a worker.

An outcome is a task's last state, followed by its rows.
"""

import os

import pytest

from orbit.protocol.celery_names import OTHER_QUEUE_HANDLER
from tests.compat.embedded import EmbeddedShop
from tests.compat.releases import (
    FIRST_WITH_CLOSING,
    FIRST_WITH_SETTINGS,
    PROGRAMS,
    TODAY,
    for_data,
)

PROMISED = {
    # A whole task is retried without a review, and that of an app also after an exception.
    "whole_task": "SUCCEEDED booked",
    "whole_task_in_app": "SUCCEEDED booked",
    # A function that has committed is skipped. A rollback does not count.
    "crash_after_commit": "SUCCEEDED booked",
    "rolled_back": "SUCCEEDED booked",
    # Inside another `once`, the outer receipt covers it.
    "nested": "SUCCEEDED booked reserved",
    # A helper that records a failure does not make a retry skip the work.
    "raised": "SUCCEEDED booked failure",
    "retry_with_exc": "SUCCEEDED booked failure",
    "helper_after_rollback": "SUCCEEDED booked failure",
    # A second function runs once the attempt has got past the first.
    "helper_after_work": "SUCCEEDED booked failure",
    "past_the_first": "SUCCEEDED booked reserved",
    # One place can omit the key of `first_time`, but not in an `except` block.
    "first_time_retried": "SUCCEEDED booked",
    "first_time_in_two_places": "FAILED booked",
    "first_time_in_except": "FAILED",
    # The first function was called in an `except` block that has asked for the retry.
    "bare_retry": "SUCCEEDED booked failure",
    "retryable_in_app": "SUCCEEDED booked failure",
    "helper_in_thread": "SUCCEEDED booked failure",
    # In any other case, the second function waits for a review.
    "retry_after_block": "NEEDS_REVIEW failure",
    "crash_after_helper": "NEEDS_REVIEW failure",
    "other_after_crash": "NEEDS_REVIEW reserved",
    "other_after_retry": "NEEDS_REVIEW reserved",
    "other_after_operator": "NEEDS_REVIEW reserved",
    # An operator resolves the task, or gives a key to the function that has not run.
    "resolved": "SUCCEEDED reserved",
    "key_for_other": "SUCCEEDED booked reserved",
    # A renamed function, one that gets a key, or another one after a rename, waits for a review too.
    "renamed": "NEEDS_REVIEW saved",
    "key_for_committed": "NEEDS_REVIEW booked",
    "other_after_rename": "NEEDS_REVIEW saved",
    # So does a call with a key before the attempt has reached the one without, even if no deploy has added the key.
    "with_and_without_key": "NEEDS_REVIEW booked reserved",
    "key_in_retry": "NEEDS_REVIEW reserved",
    "first_time_key_in_retry": "NEEDS_REVIEW reserved",
    # Two functions log a warning, and two in a row raise an error.
    "warned": "SUCCEEDED booked logged",
    "two_in_a_row": "FAILED reserved",
}

WAITING_FOR_DEPLOY = {
    "renamed",
    "other_after_rename",
    "key_for_committed",
    "with_and_without_key",
    "key_in_retry",
    "first_time_key_in_retry",
}
RETRIED_BY_OPERATOR = {"raised", "other_after_operator", "key_for_other"}
DEPLOYED = "def {name}(session, note): note(session, 'saved')\nsaving = {name}\nKEY = {key}\n"
TASKS = (
    "SELECT COALESCE(labels ->> '$.id', handler), task_id, state FROM orbit_tasks WHERE handler IN {} ORDER BY task_id"
)
UNFINISHED = (
    "SELECT (SELECT COUNT(*) FROM receiver_outbox WHERE task_id IS NULL), COUNT(*) FROM orbit_tasks AS task"
    " LEFT JOIN receiver_task_views AS view USING (task_id) WHERE view.state IS NULL OR view.state <> task.state"
)


def run_tasks(tree, mysql, folder, names, *, deployed=None):
    """Return the outcomes of these tasks, and whether an eager task with two functions gets a warning.

    `deployed` is the version that the deploy brings, if it is another one.
    """
    shop = EmbeddedShop(tree, mysql, folder, django=False)
    shop.environ |= {"RECEIVER_HANDLER": "without_keys:app", "PYTHONPATH": f"{PROGRAMS}{os.pathsep}{folder}"}
    work = ("work", "-c", "2", "-l", "warning", "-Q")

    def last_runs():
        rows = shop.sql(TASKS.format((*names, OTHER_QUEUE_HANDLER)))
        return {name: (task_id, state) for name, task_id, state in rows}

    (folder / "deployed.py").write_text(DEPLOYED.format(name="save", key={}))
    warns = tree.run(shop.environ, PROGRAMS / "without_keys.py", *names).strip() == "True"
    with shop.running(tree, *work, "default,first"):
        waiting = tuple(WAITING_FOR_DEPLOY & set(names))
        # A task that has not begun is unfinished too.
        shop.wait_for(f"SELECT COUNT(DISTINCT name) FROM runs WHERE name IN {(*waiting, '')}", ((len(waiting),),))
        shop.wait_for(UNFINISHED, ((0, len(waiting)),))

    (folder / "deployed.py").write_text(DEPLOYED.format(name="save_order", key={"key": "book"}))
    if deployed:
        tree = deployed
        shop.migrate(tree)
    with shop.running(tree, *work, "default,first,second"):
        for name, (task_id, _) in last_runs().items():
            if name in RETRIED_BY_OPERATOR:
                shop.run(tree, "orbit", "task", "retry", task_id)
            elif name == "resolved":
                shop.run(
                    tree, "orbit", "task", "resolve", task_id, "--outcome", "succeeded", "--evidence", "it is done"
                )
        shop.wait_for(UNFINISHED, ((0, 0),))

    outcomes = {name: state for name, (_, state) in last_runs().items()}
    for name, word in sorted(shop.sql("SELECT * FROM runs")):
        outcomes[name] += f" {word}"
    return outcomes, warns


def test_the_promises_hold_today(mysql, tmp_path):
    outcomes, has_warned = run_tasks(TODAY, mysql, tmp_path, PROMISED)
    assert outcomes == PROMISED
    assert has_warned


@pytest.mark.parametrize("release", [FIRST_WITH_SETTINGS, *for_data(FIRST_WITH_CLOSING)], indirect=True)
def test_todays_worker_decides_by_the_releases_notes(release, mysql, tmp_path):
    outcomes, _ = run_tasks(release, mysql, tmp_path, WAITING_FOR_DEPLOY, deployed=TODAY)
    assert outcomes == {name: PROMISED[name] for name in WAITING_FOR_DEPLOY}
