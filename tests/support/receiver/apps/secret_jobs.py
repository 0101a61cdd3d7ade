"""A Celery app and an App whose tasks handle a secret in every way that stores something.

With SECRET_JOBS_PLAIN they lack the option, which shows that a search finds what it looks for. As a
program, this sends them all with the secret that it is given, and checks what they come to.
"""

import os
import sys
from concurrent.futures import ThreadPoolExecutor

from celery import Celery, chord
from sqlalchemy import create_engine
from sqlalchemy.event import listen

from orbit.sdk import WorkerFailure
from receiver.celery import app_of, on_success

ENCRYPTED = not os.environ.get("SECRET_JOBS_PLAIN")
_NOTE = "INSERT INTO notes (task_key, said) VALUES (:key, :said)"

celery = Celery(
    "secrets",
    broker_transport="receiver.celery:Transport",
    result_backend=os.environ.get("SECRET_JOBS_BACKEND", "receiver.celery:Backend"),
    result_extended=True,
    accept_content=["json", "pickle"],
    set_as_current=False,
)
celery.conf.receiver_accept_plain_results = True
app = app_of(celery)


def task(**options):
    return lambda function: celery.task(name=f"secrets.{function.__name__}", shared=False, **options)(function)


def note(tx, key, secret):
    """The application's own table must not reveal the secret either."""
    tx.execute(_NOTE, {"key": key, "said": str(secret)[::-1][:100]})


@task(encrypted=ENCRYPTED)
def log_in(password, padding=""):
    return password + padding


@task(encrypted=ENCRYPTED)
def heard(password):
    return [password]


@on_success(heard)
def note_heard(tx, event, value):
    note(tx, "heard", value[0])


@task(encrypted=ENCRYPTED)
def refuse(password):
    raise PermissionError(password)


def fail_again(_task, error, *_):
    raise LookupError(*error.args)


@task(encrypted=ENCRYPTED, on_failure=fail_again)
def with_broken_hook(password):
    raise PermissionError(password)


@task(bind=True, encrypted=ENCRYPTED)
def stubborn(self, password):
    self.update_state(state="PROGRESS", meta=password)
    if not self.request.retries:
        raise self.retry(exc=PermissionError(password), countdown=0)
    return password


@task(bind=True, encrypted=ENCRYPTED)
def spread(self, password):
    return self.replace(chord([echo.s(password)], echo.s()))


@task(bind=True, encrypted=ENCRYPTED)
def in_threads(self, password):
    with ThreadPoolExecutor(1) as threads:
        threads.submit(self.update_state, self.request.id, "PROGRESS", password).result()
        threads.submit(echo.delay, password).result()


@task(exactly_once=True, throws=(PermissionError,), encrypted=ENCRYPTED)
def once(password, *, fails=False, tx=None):
    if fails:
        raise PermissionError(password)
    note(tx, "once", password)
    return password


@task()
def echo(value):
    return value


CANVASES = {
    "task": lambda secret: (log_in.s(password=secret), secret),
    "function for the value": lambda secret: (heard.s(secret), [secret]),
    "exception": lambda secret: (refuse.s(secret), PermissionError(secret)),
    "retry and progress": lambda secret: (stubborn.s(secret), secret),
    "threads": lambda secret: (in_threads.s(secret), None),
    "plain step after it": lambda secret: (log_in.s(secret) | echo.s(), secret),
    "plain step before it": lambda secret: (echo.s(1) | log_in.si(secret), secret),
    "pickled step before it": lambda secret: (echo.s(1).set(serializer="pickle") | log_in.si(secret), secret),
    "compressed step before it": lambda secret: (echo.s(1).set(compression="zlib") | log_in.si(secret), secret),
    "plain callback": lambda secret: (chord([log_in.s(secret), echo.s(1)], echo.s()), [secret, 1]),
    "plain members": lambda secret: (chord([echo.s(1), echo.s(2)], log_in.si(secret)), secret),
    "replacement": lambda secret: (spread.s(secret), [secret]),
    "map": lambda secret: (log_in.map([secret]), [secret]),
    "large": lambda secret: (log_in.s(secret, "x" * 1_100_000) | echo.s(), secret + "x" * 1_100_000),
    "body": lambda secret: (once.s(secret) | echo.s(), secret),
    "exception of a body": lambda secret: (once.s(secret, fails=True), PermissionError(secret)),
    "option of the call": lambda secret: (echo.s(secret).set(encrypted=ENCRYPTED), secret),
}
"""For a secret, each returns a canvas and what that comes to."""


@app.task("secrets.app.shout", encrypted=ENCRYPTED)
def shout(password: str) -> str:
    return password + "!"


@shout.on_success
def shouted(tx, event, result):
    note(tx, event.key, result)


@app.task("secrets.app.deny", encrypted=ENCRYPTED)
async def deny(password: str):
    raise WorkerFailure("DENIED", details={"password": password})


@deny.on_failure
def denied(tx, event):
    note(tx, event.key, event.result_as(dict)["password"])


@app.task("secrets.app.store", encrypted=ENCRYPTED, exactly_once=True)
def store(password: str, tx):
    note(tx, "store", password)


@app.task("secrets.app.unstorable", encrypted=ENCRYPTED)
def unstorable(password: str) -> str:
    return password


@unstorable.on_success
def refuse_result(tx, event, result):
    raise PermissionError(result)


@app.task("secrets.app.repeat")
def repeat(value: str) -> str:
    return value


def pass_on(password, tx):
    """Send four tasks that lack the option: in the transaction, beside it, and after its COMMIT."""
    echo.delay(password)
    echo.apply_async([password], transactional=False)
    tx.execute(repeat.statement(password))
    listen(tx.session, "after_commit", lambda _: echo.delay(password))


celery_body = task(exactly_once=True, typing=False, encrypted=ENCRYPTED)(pass_on)
app_body = app.task("secrets.app.pass_on", exactly_once=True, encrypted=ENCRYPTED)(pass_on)


@task(encrypted=ENCRYPTED)
def celery_value(password):
    return password


@app.task("secrets.app.value", encrypted=ENCRYPTED)
def app_value(password: str) -> str:
    return password


@on_success(celery_value)
@app_value.on_success
def pass_value_on(tx, event, result):
    pass_on(result, tx)


@app.task("secrets.app.send", encrypted=ENCRYPTED)
def app_send(password: str):
    echo.delay(password)


def send_all(secret):
    with create_engine(os.environ["ORBIT_RECEIVER_DSN"].replace("mysql:", "mysql+pymysql:")).begin() as connection:
        for one in (shout, deny, store, unstorable):
            connection.execute(one.statement(secret))
    for name, make in CANVASES.items():
        if name == "plain callback" and "SECRET_JOBS_BACKEND" in os.environ:
            continue  # another backend does not tell the callback that a value was encrypted
        canvas, expected = make(secret)
        assert repr(canvas.apply_async().get(timeout=60, interval=0.1, propagate=False)) == repr(expected), name


if __name__ == "__main__":
    send_all(sys.argv[1])
