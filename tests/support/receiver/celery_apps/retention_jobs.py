"""A Celery app for tests of retention. Its tasks end in every way, and leave no argument in a table of their own."""

from functools import partial
from pathlib import Path

from celery import Celery

app = Celery("forgetful", set_as_current=False)
app.conf.update(broker_transport="receiver.celery:Transport", worker_concurrency=4, worker_pool="threads")
task = partial(app.task, shared=False)  # or every later app of the process would get these tasks


@task(name="forgetful.echo")
def echo(text):
    return text


@task(name="forgetful.fail")
def fail(text):
    raise ValueError(text)


@task(name="forgetful.again", bind=True, default_retry_delay=0)
def again(self, text):
    if not self.request.retries:
        raise self.retry()
    return text


@task(name="forgetful.fragile", bind=True, default_retry_delay=0)
def fragile(self, repaired):
    """Each call retries itself once, and then fails unless the file `repaired` exists."""
    if not self.request.retries:
        raise self.retry()
    return Path(repaired).read_text()


@task(name="forgetful.once", exactly_once=True)
def once(_text, number, tx=None):
    tx.execute("INSERT INTO notes (task_key, said) VALUES (:number, '')", {"number": number})


@task(name="forgetful.give_up", exactly_once=True, throws=(EOFError,))
def give_up(text):
    raise EOFError(text)
