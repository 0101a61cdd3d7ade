"""The chapter Canvas of Celery's user guide."""

import celery

from tests.support.celery_compared import tasks
from tests.support.celery_compared.catalogue import scenario
from tests.support.celery_compared.notes import noted
from tests.support.celery_compared.observe import outcome, ran, ready
from tests.support.celery_compared.tasks import add, double, fail, total


@scenario
def partial_signature():
    return {"got": outcome(tasks.show.s(2, a=1).set(countdown=0.1).delay(1, b=2))}


@scenario
def chain():
    result = (add.s(2, 2) | double.s() | tasks.request.s(fields=["args", "parent_id", "root_id"]))()
    return outcome(result) | {"first": outcome(result.parent.parent)}


@scenario
def chain_with_a_failing_member():
    return {"got": outcome((add.s(1, 1) | fail.s() | double.s())())}


@scenario
def chain_with_a_retry():
    return {"got": outcome((tasks.retries.s(1) | double.s())())}


@scenario
def group():
    result = celery.group(add.s(n, n) for n in range(5))()
    return {"got": outcome(result), "completed": result.completed_count()}


@scenario
def group_fields():
    return {"got": outcome(celery.group(tasks.request.s(n, fields=["group", "group_index"]) for n in range(2))())}


@scenario
def group_with_a_failing_member():
    result = ready(celery.group(add.s(1, 1), fail.s())())
    return {"got": outcome(result), "failed": result.failed()}


@scenario
def group_from_a_task():
    return {"got": outcome(ready(tasks.spawns_group.delay()).children[0])}


@scenario
def chord():
    return {"got": outcome(celery.chord(add.s(n, n) for n in range(5))(total.s()))}


@scenario
def empty_chord():
    return {"got": outcome(celery.chord([])(total.s()))}


@scenario
def chord_with_a_failing_member():
    result = celery.chord([add.s(1, 1), fail.s(), add.s(2, 2)])(total.s().on_error(tasks.errback.s()))
    return {"got": outcome(ready(result)), "errbacks": len(noted("errback", task_id=result.id))}


@scenario
def chord_with_an_expired_member():
    return {"got": outcome(celery.chord([add.s(1, 1), add.s(2, 2).set(countdown=2, expires=1)])(total.s()))}


@scenario
def huge_chord():
    members = [tasks.repeat.s(f"{number:03}", 2000) for number in range(100)]
    return {"got": outcome(celery.chord(members)(tasks.joins.s().set(argsrepr="(parts)")))}


@scenario
def nested_canvas():
    return {"got": outcome((add.s(1, 1) | celery.group(add.s(1), add.s(2) | double.s()) | total.s() | double.s())())}


@scenario
def map_and_starmap():
    return {
        "map": outcome(double.map([1, 2]).delay()),
        "starmap": outcome(tasks.times.starmap([(1, 2), (3, 4)]).delay()),
    }


@scenario
def chunks():
    return {"got": outcome(tasks.times.chunks([(n, n) for n in range(5)], 2)())}


@scenario
def replace_by_a_task():
    return {"got": outcome(tasks.replaces.delay(1, "task"))}


@scenario
def replace_by_a_chain_within_a_chain():
    return {"got": outcome((tasks.replaces.s(1, "chain") | add.s(100))())}


@scenario
def replace_by_a_chord():
    return {"got": outcome(tasks.replaces.delay(1, "chord"))}


@scenario
def stamps():
    canvas = add.s(1, 1) | tasks.request.s(fields=["stamps", "stamped_headers"])
    canvas.stamp(batch="b-7")
    return outcome(ran(canvas()))
