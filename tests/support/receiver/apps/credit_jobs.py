"""Tasks that write to `notes` by themselves, with or without `once`, for the tests of restores."""

import os

from celery import Celery
from sqlalchemy import NullPool, create_engine, make_url, text
from sqlalchemy.orm import sessionmaker

from orbit.sdk import WorkerFailure
from receiver import once
from receiver.celery import app_of

NOTE = "INSERT INTO notes (task_key, said) VALUES (:name, :said)"

celery = Celery("credits", broker_transport="receiver.celery:Transport", result_backend="receiver.celery:Backend")
app = app_of(celery)


def sessions():
    url = make_url(os.environ["ORBIT_RECEIVER_DSN"]).set(drivername="mysql+pymysql", query={})
    return sessionmaker(create_engine(url, poolclass=NullPool))


def step(name, said, then=lambda: None):
    @once(key=said, session=sessions())
    def write(session):
        session.execute(text(NOTE), {"name": name, "said": said})
        then()

    write()


def note(name, said):
    with sessions().begin() as session:
        session.execute(text(NOTE), {"name": name, "said": said})


@app.task("pay")
def pay(name: str) -> str:
    step(name, "booked")
    step(name, "credited")
    return name


@celery.task(name="charge", bind=True, shared=False)
def charge(self, name, retries=0):
    step(name, "booked")
    if self.request.retries < retries:
        raise self.retry(countdown=0)
    step(name, "credited")
    return name


@celery.task(name="order", shared=False)
def order(name):
    step(name, "ordered", lambda: mail.delay(name))
    return name


@celery.task(name="mail", shared=False)
def mail(name):
    step(name, "mailed")


@app.task("unguarded")
def unguarded(name: str) -> str:
    note(name, "ran")
    if name == "failing":
        raise WorkerFailure("DECLINED")
    if name == "crashing":
        raise SystemExit
    return name


@app.task("send")
def send(line: str) -> None:
    """Stands in for the web process."""
    exec(line)


@app.on("pay", "charge", state="SUCCEEDED")
def paid(transaction, event):
    transaction.execute(NOTE, {"name": event.result_as(str), "said": "paid"})
