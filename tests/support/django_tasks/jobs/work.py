import threading

from orbit.sdk import WorkerFailure
from tests.support.django_tasks.jobs.api import task
from tests.support.django_tasks.jobs.models import Note


@task
def echo(*args, **kwargs):
    return [args, kwargs]


@task
async def note(text):
    await Note.objects.acreate(text=text)
    return await Note.objects.acount()


@task
def fail(text, times=1):
    raise ValueError(text * times + "\ud800" * (times > 1))


@task(takes_context=True)
def succeed_at(context, attempt, ask=False):
    if context.attempt < attempt:
        raise WorkerFailure("BUSY", retryable=True) if ask else OSError
    return [context.task_result.id, context.task_result.status, context.attempt]


@task
def unfit(kind):
    return {"object": object(), "nan": float("nan"), "large": "x" * 300_000}[kind]


@task
def chain():
    return note.enqueue("chained").id


@task
def hang():
    threading.Event().wait()


def plain():
    Note.objects.create(text="called")
