"""Tasks with `exactly_once` that write to the table `entries`, through Django's ORM and through `tx`."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path

from celery import Task
from django.db import connections, models, transaction
from django.db.backends.signals import connection_created
from django.db.models.expressions import RawSQL

from tests.support.django_celery.tasks import app, note


class Entry(models.Model):
    id = models.BigAutoField(primary_key=True)
    word = models.TextField()
    way = models.TextField()

    class Meta:
        managed = False
        db_table = "entries"


class Dying(Task):
    def __call__(self, word):
        value = super().__call__(word)
        if word == "dying" and "died" not in Path(os.environ["SITE_CALLS"]).read_text().split():
            note("died")
            os.kill(os.getpid(), signal.SIGKILL)
        return value


@app.task(name="book", exactly_once=True, base=Dying)
def book(word, tx=None):
    """Return how many rows each way sees before the COMMIT."""
    note(word)
    Entry.objects.create(word=word, way="orm")
    tx.execute("INSERT INTO entries (word, way) VALUES (:word, 'tx')", {"word": word})
    confirm.delay(word)
    if word == "failing":
        raise LookupError(word)
    ((seen_by_tx,),) = tx.fetch("SELECT COUNT(*) FROM entries WHERE word = :word", {"word": word})
    return [Entry.objects.filter(word=word).count(), seen_by_tx]


@app.task(name="confirm")
def confirm(word):
    Entry.objects.create(word=word, way="sent")


def write_through_second_connection(word):
    with closing(connections.create_connection("default")) as other, other.cursor() as cursor:
        cursor.execute("INSERT INTO entries (word, way) VALUES (%s, 'outside')", [word])


@app.task(name="stray", exactly_once=True)
def stray(word):
    Entry.objects.create(word=word, way="orm")
    if word == "in a thread":
        with ThreadPoolExecutor(1) as pool:
            pool.submit(Entry.objects.create, word=word, way="outside").result()
    elif word == "caught":
        with suppress(Exception):
            write_through_second_connection(word)
    else:
        write_through_second_connection(word)


def keep_with_actor(connection, **_):
    """What CONN_MAX_AGE=None and an init_command would do."""
    connection.close_at = None
    with connection.cursor() as cursor:
        cursor.execute("SET @actor = 'shop'")


connection_created.connect(keep_with_actor)


@app.task(name="sign", exactly_once=True)
def sign(word, tx=None):
    """Read the connection's @variable, or replace it."""
    if word == "as another":
        tx.execute("SET @actor = 'another'")
    tx.execute("INSERT INTO entries (word, way) VALUES (:word, @actor)", {"word": word})
    transaction.on_commit(lambda: Entry.objects.create(word=word, way=RawSQL("IFNULL(@actor, 'nobody')", ())))
