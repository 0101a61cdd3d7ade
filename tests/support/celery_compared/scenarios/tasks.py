"""The chapters Tasks and Signals of Celery's user guide."""

from tests.support.celery_compared import tasks
from tests.support.celery_compared.app import app
from tests.support.celery_compared.broker import ON_OUTBOX
from tests.support.celery_compared.catalogue import scenario
from tests.support.celery_compared.notes import note, noted, notes
from tests.support.celery_compared.observe import attempt, outcome, ran, ready
from tests.support.celery_compared.workers import log_of


@scenario
def success():
    return {"got": outcome(tasks.add.delay(2, y=3))}


@scenario
def exception():
    result = ready(tasks.fail.delay())
    return {
        "got": outcome(result),
        "error": repr(result.result),
        "line": 'raise Declined("no", 402)' in result.traceback,
    }


@scenario
def expected_exception():
    return {"got": outcome(tasks.expected_failure.delay())}


@scenario
def result_that_cannot_be_serialized():
    return {"got": outcome(tasks.unserializable.delay())}


@scenario
def wrong_arguments():
    return {"delay": attempt(lambda: tasks.add.delay(1)), "got": outcome(app.send_task("add", (1,)))}


@scenario
def pydantic_arguments():
    return {"got": outcome(tasks.validated.delay({"cents": "21"}))}


@scenario
def logging_and_printing():
    got = outcome(ran(tasks.logs.delay()))
    return {"got": got, "logged": [f"{verb} by a task" in log_of("main") for verb in ("logged", "printed")]}


@scenario
def request_fields():
    fields = [
        "id", "task", "args", "retries", "is_eager", "called_directly", "eta", "expires", "timelimit", "callbacks",
        "errbacks", "chain", "chord", "group", "root_id", "parent_id", "correlation_id", "headers", "utc", "shadow",
        "ignore_result", "replaced_task_nesting", "stamps", "argsrepr",
    ]  # fmt: skip
    return outcome(tasks.request.delay(1, fields=fields))


@scenario
def request_fields_of_the_delivery():
    got = outcome(tasks.request.delay(fields=["delivery_info", "reply_to", "origin", "hostname", "properties"]))
    names = {f"{name} has a host": "@" in got.pop(name) for name in ("origin", "hostname")}
    return names | got.pop("delivery_info") | got | {"properties": sorted(got["properties"])}


@scenario
def extended_result():
    result = ready(tasks.add.delay(4, y=5))
    stored = {name: getattr(result, name) for name in ("name", "args", "kwargs", "retries", "queue")}
    return stored | {"has a worker": "@" in result.worker, "has a date": result.date_done is not None}


@scenario
def annotations():
    return {"got": outcome(tasks.annotated.delay())}


@scenario
def odd_names():
    return {"own": [outcome(app.tasks[name].delay()) == name for name in tasks.ODD_NAMES]}


@scenario
def hooks_of_a_success():
    return {"got": outcome(tasks.hooked.delay("succeed"))}


@scenario
def hooks_of_a_failure():
    return {"got": outcome(tasks.hooked.delay("fail"))}


@scenario
def hooks_of_a_retry():
    return {"got": outcome(tasks.hooked.delay("retry"))}


@scenario
def before_start_raises():
    return {"got": outcome(tasks.guarded.delay())}


@scenario
def own_request_class():
    result = ran(tasks.watched.delay())
    return {"Request": [one["said"] for one in noted("Request", 2, task_id=result.id)]}


@scenario
def retry():
    return {"got": outcome(tasks.retries.delay(2))}


@scenario
def retry_with_new_arguments():
    return {"got": outcome(tasks.counts_down.delay(2))}


@scenario
def retries_run_out():
    return {"got": outcome(tasks.retries.delay(9, max_retries=1))}


@scenario
def retries_run_out_with_an_exception():
    return {"got": outcome(tasks.retries.delay(9, max_retries=1, with_exception=True))}


@scenario
def retry_waits_and_keeps_queue_headers_and_priority():
    return outcome(tasks.retry_keeps.apply_async(queue="feeds", headers={"tenant": "a"}, priority=3))


@scenario
def retry_on_another_queue():
    return outcome(tasks.retry_keeps.apply_async(["feeds"], headers={"tenant": "b"}, priority=0))


@scenario
def autoretry_with_backoff():
    return {"got": outcome(tasks.autoretries.delay(2))}


@scenario
def autoretries_run_out():
    return {"got": outcome(tasks.autoretries.delay(9))}


@scenario
def dont_autoretry_for():
    return {"got": outcome(tasks.autoretries.delay("forbidden"))}


@scenario
def ignore():
    return {"info": ran(tasks.ignores.delay()).info}


@scenario
def reject():
    return {"got": outcome(tasks.rejects.delay(False))}


@scenario
def reject_and_requeue():
    return {"got": outcome(tasks.rejects.delay(True))}


@scenario
def reject_and_requeue_twelve_times():
    return {"got": outcome(tasks.rejects_often.delay(12))}


@scenario
def reject_without_acks_late():
    return {"got": outcome(tasks.rejects_when_acknowledged.delay(False))}


@scenario
def reject_and_requeue_without_acks_late():
    result = ran(tasks.rejects_when_acknowledged.delay(True))
    # Celery has acknowledged the message, so the task is lost there.
    return {"state": (ready(result) if ON_OUTBOX else result).state}


@scenario
def exception_with_acks_late():
    return {"got": outcome(tasks.fails_late.delay())}


@scenario
def started_and_own_states():
    result = tasks.progresses.delay()
    noted("began", task_id=result.id)
    started = [result.state, sorted(result.info)]
    note("seen started")
    noted("progressed", task_id=result.id)
    progress = [result.state, result.info]
    note("seen progress")
    return {"started": started, "progress": progress, "got": outcome(result)}


@scenario
def ignore_result():
    ran(tasks.quiet.delay())
    ran(tasks.quiet.delay(True))
    ran(tasks.quiet_but_errors.delay())
    ran(tasks.add.apply_async((1, 1), ignore_result=True))


@scenario
def task_sends_a_task():
    result = tasks.spawns.delay()
    return outcome(app.AsyncResult(outcome(result))) | {"children": [child.id for child in result.children]}


@scenario
def task_sends_a_task_and_fails():
    result = ready(tasks.spawns_and_fails.delay())
    return {"got": outcome(result), "child": outcome(result.children[0])}


@scenario
def get_inside_a_task():
    result = ready(tasks.waits_for_another.delay(False))
    return {"got": outcome(result), "child": outcome(result.children[0])}


@scenario
def get_inside_a_task_if_allowed():
    return {"got": outcome(tasks.waits_for_another.delay(True))}


@scenario
def signals_of_publishing():
    result = tasks.traced.delay()
    return {
        "got": outcome(result),
        "after": [one["said"] for one in notes(what="after_task_publish", task_id=result.id)],
    }


@scenario
def signal_task_received():
    result = ran(tasks.echo.delay("received"))
    return {"task_received": [one["said"] for one in notes(what="task_received", task_id=result.id)]}
