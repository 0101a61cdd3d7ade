"""The chapter on Django in Celery's manual, and what its user guide says about transactions."""

import asyncio
import time
from contextlib import suppress

import celery
from django.db import transaction

from tests.support.celery_compared.catalogue import scenario
from tests.support.celery_compared.notes import PATIENCE_S, notes
from tests.support.celery_compared.observe import attempt, outcome, ready, run_or_discarded
from tests.support.celery_compared.site import celery_app, tasks
from tests.support.celery_compared.site.models import Written
from tests.support.celery_compared.workers import (
    TIME_TO_REVOKE_S,
    celery_command,
    wait_for_broadcasts,
    wait_for_prefetch,
)


class Undo(Exception):
    pass


@scenario
def django_delay():
    return {"got": outcome(tasks.store.delay("plain")), "atomic": outcome(tasks.in_transaction.delay())}


@scenario
def django_delay_and_commit():
    with transaction.atomic():
        Written.objects.create(task_id="django_delay_and_commit", value="by the sender")
        result = tasks.store.delay("by the task")
    return {"got": outcome(result)}


@scenario
def django_delay_and_rollback():
    with suppress(Undo), transaction.atomic():
        tasks.store.delay("sent before a rollback")
        raise Undo
    return {"later one": outcome(tasks.store.delay("later"))}


@scenario
def django_delay_on_commit():
    with transaction.atomic():
        tasks.store.delay_on_commit("committed")
        before = len(notes(what="publish", by="django_delay_on_commit"))
    (sent,) = notes(what="publish", by="django_delay_on_commit")
    return {"sent before the commit": before, "got": outcome(celery_app.AsyncResult(sent["task_id"]))}


@scenario
def django_delay_on_commit_and_rollback():
    with suppress(Undo), transaction.atomic():
        tasks.store.delay_on_commit("never")
        raise Undo
    return {"later one": outcome(tasks.store.delay("later"))}


@scenario
def django_get_inside_the_transaction():
    outcome(tasks.store.delay("the worker is awake"))
    with transaction.atomic():
        result = tasks.store.delay("awaited")
        inside = attempt(lambda: result.get(timeout=10))
    return {"inside": inside, "after": outcome(result)}


@scenario
def django_delay_in_a_coroutine():
    async def view():
        return tasks.store.delay("from a coroutine")

    return {"got": outcome(asyncio.run(view()))}


@scenario
def django_task_rolls_back():
    return {"got": outcome(tasks.rolls_back.delay())}


@scenario
def django_retry_inside_atomic():
    return {"got": outcome(tasks.retries_in_atomic.delay())}


@scenario
def django_replace_inside_atomic():
    return {"got": outcome(tasks.replaced_in_atomic.delay())}


@scenario
def django_connection_is_renewed():
    broken = [outcome(tasks.breaks_connection.delay(number)) for number in range(3)]
    return {"broken": broken, "got": outcome(tasks.store.delay("afterwards"))}


@scenario
def django_countdown_in_the_sites_time_zone():
    began = time.monotonic()
    result = ready(tasks.store.apply_async(["delayed"], countdown=2))
    return {"waited": time.monotonic() - began >= 2, "got": outcome(result)}


@scenario
def django_chord_with_a_database_backend():
    return {"got": outcome(celery.chord(tasks.store.s(n) for n in range(3))(tasks.store.s()))}


@scenario
def django_revoke_and_commit():
    result = tasks.store.apply_async(["reminder"], countdown=TIME_TO_REVOKE_S)
    with transaction.atomic():
        result.revoke()
    return {"got": outcome(run_or_discarded(result))}


@scenario
def django_revoke_and_rollback():
    result = tasks.store.apply_async(["reminder"], countdown=TIME_TO_REVOKE_S)
    with suppress(Undo), transaction.atomic():
        result.revoke()
        raise Undo
    wait_for_broadcasts("main")
    return {"looks revoked": result.state == "REVOKED", "got": outcome(run_or_discarded(result))}


@scenario
def django_revoke_shows_after_the_commit():
    with transaction.atomic():
        result = tasks.store.apply_async(["reminder"], countdown=1800)
        wait_for_prefetch(result)
        result.revoke()
    return {"state": ready(result).state}


@scenario
def django_inspect_ping_as_a_probe():
    return {"exit code": celery_command("inspect", "ping", "-d", "main@compared", "-t", PATIENCE_S).returncode}


@scenario
def django_inspect_inside_atomic():
    with transaction.atomic():
        return {"ping": celery_app.control.ping(["main@compared"], timeout=PATIENCE_S)}


@scenario
def django_huge_argument_inside_atomic():
    with transaction.atomic():
        result = tasks.measures.delay(text="x" * 600_000)
    return {"got": outcome(result)}
