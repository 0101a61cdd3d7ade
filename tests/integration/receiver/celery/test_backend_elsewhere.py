"""Our result backend with another transport, or without MySQL, as in an application's tests."""

import subprocess
import sys
from asyncio import to_thread

import pytest
from celery import Celery, chord
from celery.exceptions import ImproperlyConfigured

from tests.support.checkout import ROOT

IN_MEMORY = {"broker": "memory://", "backend": "receiver.celery:Backend", "set_as_current": False}
PROGRAM = """
from celery import Celery, chord
app = Celery(broker="memory://", backend="receiver.celery:Backend")
@app.task(name="echo")
def echo(value):
    return value
"""
WITH_SQLITE = f"""
import django, django.conf
sqlite = {{"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}
django.conf.settings.configure(DATABASES={{"default": sqlite}}, INSTALLED_APPS=["receiver.django"])
django.setup()
{PROGRAM}
echo.delay(1).state
"""
WITH_CELERYS_WORKER = f"""{PROGRAM}
import sys
from celery.contrib.testing.worker import start_worker
@app.task(name="recruit", bind=True)
def recruit(self, _):
    self.add_to_chord(echo.s(3))
with start_worker(app, perform_ping_check=False):
    print(chord([echo.s(1), echo.s(2)], echo.s()).delay().get(timeout=60), file=sys.__stdout__)
    failed = chord([recruit.s(1), echo.s(2)], echo.s()).delay().parent.results[0].get(timeout=60, propagate=False)
    print(type(failed).__name__, file=sys.__stdout__)
"""


def run(program, **variables):
    return subprocess.run(
        [sys.executable, "-c", program], cwd=ROOT, env=variables, capture_output=True, text=True, check=False
    )


def test_without_a_database_eager_tasks_work_and_a_stored_state_says_what_to_set(monkeypatch):
    monkeypatch.delenv("ORBIT_RECEIVER_DSN", raising=False)
    app = Celery(**IN_MEMORY)

    @app.task(name="echo", shared=False)
    def echo(value):
        return value

    for use in (lambda: echo.delay(1).state, lambda: echo.update_state("a", "PROGRESS")):
        with pytest.raises(ImproperlyConfigured, match=r"ORBIT_RECEIVER_DSN.*cache\+memory://"):
            use()
    app.conf.task_always_eager = True
    assert chord([echo.s(1), echo.s(2)], echo.s(), app=app).delay().get() == [1, 2]


@pytest.mark.long
def test_with_sqlite_a_stored_state_says_what_to_set():
    assert 'CELERY_RESULT_BACKEND = "cache+memory://"' in run(WITH_SQLITE).stderr.splitlines()[-1]


@pytest.mark.long
async def test_celerys_own_worker_stores_its_states_at_once_and_polls_its_chords(shop):
    ended = await to_thread(run, WITH_CELERYS_WORKER, ORBIT_RECEIVER_DSN=shop.dsn)
    assert ended.stdout.splitlines() == ["[1, 2]", "NotImplementedError"], ended.stderr
    assert not await shop.sql("SELECT 1 FROM receiver_joins UNION ALL SELECT 1 FROM receiver_members")
