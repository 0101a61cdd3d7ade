"""The tasks that only the scenarios about flows need."""

from contextvars import ContextVar

from celery import Task, chord, group, signals, signature
from celery.exceptions import Ignore

from tests.support.celery_compared.app import app
from tests.support.celery_compared.notes import note
from tests.support.celery_compared.tasks import Declined, echo, task, write

CUSTOMER = ContextVar("customer", default=None)
"""Travels from task to task through signals, as the tenants and correlation ids of plugins do."""


@task(bind=True)
def reports(self, *args, word):
    """Bound, so that Celery sends it as a task if it is an errback."""
    request = self.request
    family = {"parent": request.parent_id, "root": request.root_id, "in a group": bool(request.group)}
    inherited = {"priority": request.delivery_info["priority"], "customer": CUSTOMER.get()}
    note(word, task_id=request.id, args=args, **family, **inherited)
    return list(args)


@task()
def reports_inline(request, exc, traceback, word):
    note(word, args=[request.id, type(exc).__name__], customer=CUSTOMER.get())


@task(bind=True)
def becomes(self, *_, other):
    return self.replace(signature(other))


@task(bind=True)
def extends(self, value, *, by, lazy=False):
    added = self.add_to_chord(signature(by), lazy=lazy)
    if lazy:
        added.delay()
    return value


@task(bind=True)
def suspends(self):
    request = {name: self.request.get(name) for name in ("id", "root_id", "group", "group_index", "chord")}
    note("suspended", task_id=self.request.id, request=request)
    raise Ignore


@task(ignore_result=True)
def unstored(value):
    write(value)
    return value


@task()
def sends_a_chord(word):
    return chord([echo.s(1), echo.s(2)])(reports.s(word=word)).id


@task()
def sends_a_saved_group():
    result = group(echo.s(1), echo.s(2))()
    result.save()
    return result.id


@task()
def looks_at(task_id, hook):
    note("looked", about=task_id, hook=hook, state=app.AsyncResult(task_id).state)


def _look(task_id, hook):
    note("looked", about=task_id, hook=hook, state=app.AsyncResult(task_id).state)
    looks_at.delay(task_id, f"task from {hook}")


class Curious(Task):
    def on_success(self, retval, task_id, args, kwargs):
        _look(task_id, "on_success")

    def on_failure(self, exc, task_id, args, kwargs, einfo):
        _look(task_id, "on_failure")

    def after_return(self, status, retval, task_id, args, kwargs, einfo):
        _look(task_id, "after_return")


@task(base=Curious)
def curious(fails):
    if fails:
        raise Declined("no")
    return "done"


@signals.task_success.connect
def _success(sender, **_):
    if sender.name == "curious":
        _look(sender.request.id, "task_success")


@signals.task_failure.connect
def _failure(sender, task_id, **_):
    if sender.name == "curious":
        _look(task_id, "task_failure")


class Correcting(Task):
    def on_failure(self, exc, task_id, args, kwargs, einfo):
        self.update_state(task_id, state="GIVEN_UP", meta={"why": type(exc).__name__})


@task(base=Correcting)
def corrects_its_state():
    raise Declined("no")


class Forgetting(Task):
    def on_success(self, retval, task_id, args, kwargs):
        self.AsyncResult(task_id).forget()


@task(base=Forgetting)
def forgets_itself(value):
    return value


@task(bind=True)
def reads_its_parent(self, *_, word):
    note(word, task_id=self.request.id, args=[app.AsyncResult(self.request.parent_id).state])


@signals.before_task_publish.connect
def _pass_on_the_customer(headers, **_):
    if CUSTOMER.get():
        headers["customer"] = CUSTOMER.get()


@signals.task_prerun.connect
def _enter_the_customer(sender, **_):
    CUSTOMER.set(sender.request.get("customer"))


@signals.task_postrun.connect
def _leave_the_customer(**_):
    CUSTOMER.set(None)
