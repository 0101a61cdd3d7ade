"""A Celery app without Django, whose schedule is a subset of `ENTRIES`, and schedulers that misbehave.

BEAT_JOBS_ENTRIES names the entries.
"""

import os
import time
from ast import literal_eval
from pathlib import Path

from celery import Celery, beat, chord, signals
from celery.schedules import crontab, schedule

from tests.support.receiver.celery_apps.beat_faults import happens

EVERY_S = 0.2
SECRET = "correct-horse"

app = Celery("beat_jobs", set_as_current=False)
app.conf.update(broker_transport="receiver.celery:Transport", worker_pool="threads", timezone="Europe/Berlin")
app.conf.update(literal_eval(os.environ.get("CELERY_JOBS_SETTINGS", "{}")))


@app.task(name="jobs.often")
def often(*_):
    pass


@app.task(name="jobs.apart", transactional=False)
def apart():
    pass


@app.task(name="jobs.hourly")
def hourly(*_):
    pass


class OnTheSecond(schedule):
    """Like a crontab, it is due at the same moments for every scheduler."""

    second = 0

    def is_due(self, last_run_at):
        now = time.time()
        OnTheSecond.second = int(now)
        return int(now) > last_run_at.timestamp(), 1 - now % 1


def due_at():
    return f"due at {OnTheSecond.second}"


def argument_or_error():
    if Path(os.environ["BEAT_FAULTS"], "broken").exists():
        raise KeyError(SECRET)


APRIL_31 = crontab(month_of_year=4)
APRIL_31.day_of_month = {31}  # since 5.7, Celery's constructor refuses this date

ENTRIES = {
    "often": {"task": "jobs.often", "schedule": EVERY_S},
    "apart": {"task": "jobs.apart", "schedule": EVERY_S},
    "on-the-second": {"task": "jobs.hourly", "schedule": OnTheSecond(1), "args": [beat.BeatLazyFunc(due_at)]},
    "hourly": {"task": "jobs.hourly", "schedule": 3600},
    "fragile": {"task": "jobs.hourly", "schedule": 3600, "args": [beat.BeatLazyFunc(argument_or_error)]},
    "secret": {"task": "jobs.often", "schedule": EVERY_S, "args": [SECRET]},
    "april-31": {"task": "jobs.hourly", "schedule": APRIL_31},
    "unsendable": {"task": "jobs.often", "schedule": EVERY_S, "args": [object()]},
}
CHOSEN = os.environ.get("BEAT_JOBS_ENTRIES", "").split()
app.conf.beat_schedule = {name: ENTRIES[name] for name in CHOSEN if name in ENTRIES}


@app.on_after_finalize.connect
def add_unnamed(sender, **_):
    if "unnamed" in CHOSEN:
        sender.add_periodic_task(EVERY_S, often.s(SECRET))
    if "chord" in CHOSEN:
        sender.add_periodic_task(1, chord([often.s(), apart.s()], hourly.si()), name="chord")


@signals.beat_init.connect
def add_late(sender, **_):
    if "late" in CHOSEN:
        sender.scheduler.add(name="late", task="jobs.hourly", schedule=3600)


class Faulty(beat.PersistentScheduler):
    def tick(self):
        if happens("raise"):
            raise KeyError(SECRET)
        if happens("hang"):
            time.sleep(3600)
        return super().tick()


class Elsewhere(beat.Scheduler):
    """Could keep its state anywhere."""
