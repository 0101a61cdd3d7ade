"""Run a scheduler through a night on a simulated clock, as `celery beat` does or in turns, and note when it sends."""

import os
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace

import msgspec
from celery import signals
from celery.beat import Service
from celery.schedules import crontab
from django.db import connection
from django_celery_beat.models import PeriodicTask
from freezegun import api, freeze_time

from receiver.celery.beat import schedulers
from receiver.celery.records.beat.lease import Holder
from tests.support.django_celery.tasks import app

NIGHT = timedelta(hours=5)
TURN = timedelta(minutes=23)
SCHEDULES = {
    "half past two": crontab(30, 2),
    "three": crontab(0, 3),
    "half-hourly": crontab("*/30"),
    "interval": timedelta(minutes=50),
}


def _with_fold(time, convert=api.datetime_to_fakedatetime):
    return convert(time).replace(fold=time.fold)


def _now(tz=None, now=api.FakeDatetime.now):
    return now() if tz is None else now(UTC).astimezone(tz)


# freezegun forgets in which of the two hours a time is when the clocks go back.
api.datetime_to_fakedatetime, api.FakeDatetime.now = _with_fold, staticmethod(_now)
# A night opens hundreds of connections. For each, PyMySQL would read all system certificates, although it checks none.
os.environ["SSL_CERT_FILE"] = os.devnull


def times_of(name, start, *, in_turns):
    """Return each run's entry and minute."""
    scheduler = schedulers.import_scheduler(name)
    if in_turns:
        scheduler = schedulers.make_committing_class(scheduler)
        scheduler.turn = _turn()
    app.conf.beat_schedule = {
        name: {"task": "note", "schedule": one, "args": [name]} for name, one in SCHEDULES.items()
    }
    PeriodicTask.objects.all().delete()
    filename = str(Path(os.environ["SITE_CALLS"]).with_name(f"schedule-{start:%m}-{in_turns}"))
    sent = []

    def note(body, **_):
        sent.append(("".join(body[0]) or "cleanup", f"{datetime.now(UTC):%H:%M}"))

    signals.before_task_publish.connect(note)
    with freeze_time(start, real_asyncio=True, ignore=["receiver.celery.records"]) as clock:
        while (now := datetime.now(UTC)) < start + NIGHT:
            running = Service(app, 300, filename, scheduler).scheduler
            end = min(now + (TURN if in_turns else NIGHT), start + NIGHT)
            while (left_s := (end - datetime.now(UTC)).total_seconds()) > 0:
                clock.tick(min(left_s, max(running.tick(), 0.02)))
            if not in_turns:  # a turn is killed
                running.close()
    signals.before_task_publish.disconnect(note)
    return sorted(sent)


def _turn():
    os.environ["ORBIT_RECEIVER_DSN"] = os.environ["SITE_DATABASE"]
    holder = msgspec.json.encode(Holder("token", "", "", datetime.now(UTC))).decode()
    with connection.cursor() as cursor:
        cursor.execute("DELETE FROM receiver_beat")
        cursor.execute("REPLACE INTO receiver_state VALUES ('clock', '', 'beat', %s, NOW())", [holder])
    scope = {"consumer_name": "clock", "queue_id": ""}
    return SimpleNamespace(
        scope=scope, token="token", on_tick=lambda _: None, end=lambda *why: sys.exit(f"ended {why}")
    )
