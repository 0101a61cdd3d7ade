"""A Celery app whose tasks are revoked, rejected and limited. CELERY_GATED names a folder for results and a journal."""

import os
import time
from functools import partial
from pathlib import Path

from celery import Celery, signals
from celery.exceptions import Reject, SoftTimeLimitExceeded

FOLDER = Path(os.environ.get("CELERY_GATED", "."))
app = Celery("gated", set_as_current=False)
app.conf.update(broker_transport="receiver.celery:Transport", result_backend=f"file://{FOLDER.resolve()}")
task = partial(app.task, shared=False)


def journal(line):
    with (FOLDER / "journal").open("a") as file:
        file.write(f"{line}\n")


def lines(word):
    path = FOLDER / "journal"
    written = path.read_text().splitlines() if path.exists() else []
    return [line.removeprefix(word).strip() for line in written if line.startswith(word)]


@signals.task_revoked.connect
def revoked(request, terminated, **_):
    journal(f"revoked {request.args[0]} {terminated}")


@task(name="gated.remind")
def remind(name):
    journal(f"ran {name}")


@task(name="gated.credit", exactly_once=True)
def credit(name, tx=None):
    tx.execute("INSERT INTO notes (task_key, said) VALUES ('', :said)", {"said": name})


@task(name="gated.endless", acks_late=True)
def endless(name):
    try:
        journal(f"ran {name}")
        time.sleep(600)
    except SoftTimeLimitExceeded:
        return "soft"
    finally:
        journal(f"cleaned {name}")


@task(name="gated.limited", rate_limit="5/s")
def limited():
    journal("ran limited")
    journal(f"at {time.monotonic()}")


@task(name="gated.slowly", rate_limit="30/m")
def slowly(name):
    journal(f"ran {name}")


@task(name="gated.rejecting", acks_late=True, bind=True)
def rejecting(self, times):
    journal(f"redelivered {self.request.delivery_info['redelivered']}")
    if len(lines("redelivered")) <= times:
        raise Reject("not yet", requeue=True)
    return "at last"


@task(name="gated.retrying", bind=True)
def retrying(self, name, countdown=None):
    if not self.request.retries:
        raise self.retry(countdown=countdown or 0)
    journal(f"ran {name}")


@task(name="gated.replaced", bind=True)
def replaced(self, name):
    raise self.replace(remind.si(name))


@task(name="gated.requeued", acks_late=True, bind=True)
def requeued(self, name):
    if not self.request.delivery_info["redelivered"]:
        raise Reject("not yet", requeue=True)
    journal(f"ran {name}")


@task(name="gated.sending", exactly_once=True)
def sending(name, task_id):
    remind.apply_async([name], task_id=task_id)


@task(name="gated.dropping")
def dropping():
    raise Reject("bad \udcff" + "x" * 100_000, requeue=True)  # without acks_late, Celery cannot requeue
