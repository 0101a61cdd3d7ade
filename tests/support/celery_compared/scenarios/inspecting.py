"""How probes, tasks and autoscalers ask about workers and queues."""

from tests.support.celery_compared import tasks
from tests.support.celery_compared.app import app
from tests.support.celery_compared.catalogue import scenario, scenario_with_rough
from tests.support.celery_compared.notes import PATIENCE_S
from tests.support.celery_compared.observe import attempt, outcome
from tests.support.celery_compared.workers import answer_of, celery_command, worker


@scenario
def inspect_ping_as_a_probe():
    probe = ("inspect", "ping", "-d", "pinged@compared")
    with worker("pinged", "pinged", "-c", "1"):
        alive = celery_command(*probe, "-t", PATIENCE_S)
    return {"alive": alive.returncode, "output": alive.stdout, "ended": celery_command(*probe).returncode}


@scenario
def inspect_ping():
    return {"ping": app.control.ping(["main@compared"], timeout=PATIENCE_S)}


@scenario_with_rough
def inspect_status_of_all_workers():
    # Without a destination, the command always waits for its whole timeout.
    status = celery_command("status", "-t", 15)
    online = [name for name in ("main", "other", "rough") if f"{name}@compared: OK" in status.stdout]
    return {"exit code": status.returncode, "online": online}


@scenario
def inspect_active_inside_a_task():
    return outcome(tasks.finds_itself.delay(7, word="seven"))


@scenario
def inspect_active_in_a_pool_of_threads():
    with worker("inspected", "inspected", worker_pool="threads"):
        idle = answer_of("inspected", "active")
        return {"idle": idle} | outcome(tasks.finds_itself.apply_async([7], queue="inspected"))


@scenario
def inspect_registered():
    names = answer_of("main", "registered")
    return {"names": names, "has add": "add" in names}


@scenario
def inspect_active_queues():
    queues = {queue["name"]: queue for queue in answer_of("other", "active_queues")}
    return {"names": sorted(queues), "images": queues["images"]}


@scenario
def inspect_stats():
    with worker("counting", "counting", "-c", "2") as process:
        for number in range(3):
            outcome(tasks.where.apply_async([number], queue="counting"))
        stats = answer_of("counting", "stats")
    return {
        "keys": sorted(stats),
        "total": stats["total"],
        "own pid": stats["pid"] == process.pid,
        "concurrency": stats["pool"]["max-concurrency"],
    }


@scenario
def inspect_with_an_own_command():
    how = {"destination": ["other@compared"], "reply": True, "timeout": PATIENCE_S}
    return {"got": app.control.broadcast("greet", arguments={"name": "é"}, **how)}


@scenario
def message_count():
    for number in range(3):
        tasks.echo.apply_async([number], queue="backlog")
    outcome(tasks.echo.delay("has passed the broker after them"))

    def count(**how):
        with app.connection_for_write() as connection:
            return attempt(lambda: connection.default_channel.queue_declare("backlog", **how).message_count)

    return {"passive": count(passive=True), "declaring": count(durable=True, auto_delete=False)}
