"""A shop whose tasks end as their arguments say. As a program, it sends them."""

from __future__ import annotations

import asyncio
import os
import time
from pathlib import Path
from typing import Any, Final

import celery
import django
from django.db import transaction

from bench.harness.agent import serve
from receiver.django import app as project

QUEUES: Final = ("celery", "mail", "reports")
NAMES: Final = tuple(f"shop.job{number:02}" for number in range(36))
SLOTS: Final = 4
LATER_S: Final = 10 * 24 * 3600
_OPTIONS: Final[dict[str, dict[str, Any]]] = {"later": {"countdown": LATER_S}, "expire": {"expires": 0.001}}
_ERRORS: Final = {one.__name__: one for one in (ConnectionError, KeyError, TimeoutError, ValueError)}

app = celery.Celery("bench", broker_transport="receiver.celery:Transport", result_backend="receiver.celery:Backend")
app.conf.update(worker_concurrency=SLOTS)


def _act(task: Any, act: str, **_: Any) -> dict[str, str]:
    if act == "retry" and not task.request.retries:
        raise task.retry(exc=ConnectionError("no answer"), countdown=0)
    if act == "crash":
        os._exit(1)
    if act in _ERRORS and not Path(os.environ["BENCH_FOLDER"], "repaired").exists():
        raise _ERRORS[act]("the order cannot be handled")
    while act == "block" and not Path(os.environ["BENCH_FOLDER"], "released").exists():
        time.sleep(0.5)
    return {"status": "done"}


for _number, _name in enumerate(NAMES):
    app.task(name=_name, bind=True, queue=QUEUES[_number % len(QUEUES)])(_act)


def _credit(act: str, **_: Any) -> None:
    """A KeyError is an expected failure, and another exception needs a person."""
    raise _ERRORS[act]("there is no such wallet")


app.task(name="shop.credit", exactly_once=True, throws=(KeyError,))(_credit)


@project.task("shop.step")
def step(act: str) -> str:
    """Fail in a way that needs a review."""
    raise ValueError(act)


for _number in range(5):
    project.task(f"shop.report{_number}", cron="0 3 1 1 *")(lambda: None)


def _signature(name: str, act: str) -> Any:
    return app.tasks[name].si(act, order=184_467, customer="ann@example.com")


def _send(name: str, act: str, task_id: str, queue: str | None) -> None:
    with transaction.atomic():
        if act == "after":
            step.submit("held", key=task_id, after=[step.submit("broken")])
        elif act == "chord":
            members = [_signature(name, "return"), _signature(name, "return").set(countdown=LATER_S)]
            celery.chord(members, _signature(name, "return").set(task_id=task_id)).delay()
        else:
            options = _OPTIONS.get(act, {}) | ({"queue": queue} if queue else {})
            _signature(name, act).apply_async(task_id=task_id, **options)


async def send(calls: list[tuple[str, str, str, str | None]]) -> dict[str, Any]:
    """Send tasks, each given by its name, its act, its id, and a queue if that is not its own."""
    for call in calls:
        await asyncio.to_thread(_send, *call)
    return {}


if __name__ == "__main__":
    django.setup()
    asyncio.run(serve(send=send))
