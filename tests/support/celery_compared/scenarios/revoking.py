"""What Celery's user guide says about revoking tasks.

Tasks are terminated in the queue `feeds`, because Celery takes a later crash of the same child for a termination too.
"""

import time
from concurrent.futures import ThreadPoolExecutor

import celery

from tests.support.celery_compared import tasks
from tests.support.celery_compared.app import app
from tests.support.celery_compared.broker import ON_OUTBOX
from tests.support.celery_compared.catalogue import scenario
from tests.support.celery_compared.notes import note, noted, notes
from tests.support.celery_compared.observe import outcome, ran, ready, run_or_discarded
from tests.support.celery_compared.workers import (
    TIME_TO_REVOKE_S,
    wait_for_broadcasts,
    wait_for_prefetch,
    wait_until_active,
    worker,
)
from tests.support.processes.waiting import is_alive, wait_until


def reminder(number):
    return tasks.add.s(number, number).set(countdown=TIME_TO_REVOKE_S)


def running(signature):
    result = signature.apply_async(queue="feeds")
    noted("began", task_id=result.id)
    return result


@scenario
def revoke_outlasts_a_restart():
    with worker("before-restart", "restarted", "-c", "1"):
        result = tasks.add.apply_async((1, 1), queue="restarted", countdown=3 * TIME_TO_REVOKE_S)
        wait_for_prefetch(result)
        result.revoke()
        wait_for_broadcasts("before-restart")
    with worker("after-restart", "restarted", "-c", "1"):
        return {"got": outcome(run_or_discarded(result))}


@scenario
def revoke_and_use_the_id_again():
    with worker("forgetful", "forgetful", "-c", "1", CELERY_WORKER_REVOKE_EXPIRES="1"):
        app.control.revoke("reminder-7")
        wait_for_broadcasts("forgetful")
        ready(app.AsyncResult("reminder-7"))
        expired_at = time.time() + 2
        wait_until(lambda: time.time() > expired_at, "the revocation to expire")
        if not ON_OUTBOX:  # Celery only forgets when another worker greets it
            wait_until(lambda: app.control.inspect(["forgetful@compared"], timeout=3).hello("new"), "its answer")
        ran(tasks.reminds.apply_async(task_id="reminder-7", queue="forgetful"), times=2)
    return {}


@scenario
def revoke_a_line_of_tasks_with_a_rate_limit():
    def send():  # in another thread, so that nobody compares how many of these have run
        return [tasks.every_two_seconds.apply_async([number], queue="lined-up").id for number in range(60)]

    with worker("lined-up", "lined-up", "-c", "1", worker_prefetch_multiplier=2), ThreadPoolExecutor(1) as thread:
        line = thread.submit(send).result()
        noted("task_postrun", 2, task="every_two_seconds")
        app.control.revoke(line)
        wait_for_broadcasts("lined-up")
        # The line would take longer than anybody waits for an outcome.
        return {"next": outcome(tasks.every_two_seconds.apply_async([60], queue="lined-up"))}


@scenario
def revoke_a_reminder():
    result = reminder(1).delay()
    return {"revoke": result.revoke(), "got": outcome(run_or_discarded(result))}


@scenario
def revoke_shows_before_the_task_is_due():
    result = tasks.add.apply_async((1, 1), countdown=1800)
    wait_for_prefetch(result)
    result.revoke()
    return {"state": ready(result).state}


@scenario
def revoke_between_retries():
    result = ran(tasks.retries_later.delay(TIME_TO_REVOKE_S))
    result.revoke()
    noted("task_revoked", task_id=result.id)
    return {"got": outcome(result)}


@scenario
def revoke_a_later_step_of_a_chain():
    second = (tasks.held.s(1) | tasks.add.s(2) | tasks.double.s())().parent
    app.control.revoke(second.id)
    wait_for_broadcasts("main")
    note("may end", task_id=second.parent.id)
    return {"first": outcome(second.parent), "second": outcome(run_or_discarded(second))}


@scenario
def revoke_a_group():
    result = celery.group(reminder(number) for number in range(3))()
    result.revoke()
    return {"got": [outcome(run_or_discarded(member)) for member in result.results]}


@scenario
def revoke_a_member_of_a_chord():
    callback = celery.chord([tasks.add.s(1, 1), reminder(2)])(tasks.total.s())
    member = callback.parent.results[1]
    member.revoke()
    return {"member": outcome(run_or_discarded(member)), "callback": type(ready(callback).result).__name__}


@scenario
def revoke_by_stamped_headers():
    sent = {}
    for number, campaign in enumerate(("spring", "autumn")):
        signature = reminder(number)
        signature.stamp(campaign=campaign)
        sent[campaign] = signature.delay()
    app.control.revoke_by_stamped_headers({"campaign": "spring"})
    return {campaign: outcome(run_or_discarded(result)) for campaign, result in sent.items()}


@scenario
def revoke_a_finished_task():
    finished = [ready(tasks.add.delay(1, 1)), ready(tasks.fail.delay())]
    for result in finished:
        result.revoke()
    wait_for_broadcasts("main")
    return {"states": [app.AsyncResult(result.id).state for result in finished]}


@scenario
def revoke_lets_a_running_task_end():
    result = running(tasks.held.s("ended"))
    result.revoke()
    wait_for_broadcasts("other")
    meanwhile = result.state
    note("may end", task_id=result.id)
    return {"meanwhile": meanwhile, "got": outcome(ran(result))}


def stopped(result):
    """Wait until the revocation is announced, and the task has really ended."""
    noted("task_revoked", task_id=result.id)
    (began,) = notes(what="began", task_id=result.id)
    wait_until(lambda: notes(what="task_postrun", task_id=result.id) or not is_alive(began["pid"]), "the task's end")
    return result


def terminated(signature, **how):
    result = running(signature)
    result.revoke(terminate=True, **how)
    return {"got": outcome(stopped(result)), "later one": outcome(tasks.fetch.delay())}


@scenario
def revoke_and_terminate():
    return terminated(tasks.held.s("never").on_error(tasks.errback.s()))


@scenario
def revoke_and_terminate_with_sigkill_and_acks_late():
    return terminated(tasks.held_late.s("never"), signal="SIGKILL")


@scenario
def revoke_and_terminate_by_stamped_headers():
    signature = tasks.held.s("never")
    signature.stamp(export="e-7")
    result = running(signature)
    # Unlike with an id, Celery only looks among the active tasks, and does not terminate one that becomes active later.
    wait_until_active("other", result)
    app.control.revoke_by_stamped_headers({"export": "e-7"}, terminate=True)
    return {"got": outcome(stopped(result))}


def handled(signal):
    result = running(tasks.cleans_up.s())
    result.revoke(terminate=True, signal=signal)
    wait_for_broadcasts("other")
    note("may end", task_id=result.id)
    ran(result)


@scenario
def revoke_with_a_signal_that_the_task_handles():
    handled("SIGINT")


@scenario
def revoke_with_the_signal_of_the_soft_limit():
    handled("SIGUSR1")
