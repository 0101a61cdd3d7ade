"""How soon a webhook is answered: with `first_time` and a task that takes a second, and by only storing its body.

Both views are in one gunicorn process without middleware, and verify the signature with Stripe's library. New events
of about 2 KiB arrive at random. The time is the sender's, from before it connects until it has the answer.

A worker with 8 children runs the tasks meanwhile, on the same machine. A side's turn only ends when each of its events
has its row, so the worker is idle during the reference's turn. Statements are those of the web process.
"""

from __future__ import annotations

import json
import time
import urllib.request
from functools import partial
from importlib.metadata import version
from statistics import median
from typing import Final
from uuid import uuid4

import stripe

from bench.embedded import Embedded, running_embedded
from bench.harness.agent import START_S, AgentFailed
from bench.harness.arrivals import arrivals
from bench.harness.meters import statements
from bench.harness.peer import wait_until
from bench.harness.rounds import Run, Sample, Side
from bench.web import serving
from orbit.sandbox.mysql.server import admin_cursor

RATE: Final = 6.0
WARM_UP: Final = 8
SECRET: Final = "whsec_only_for_a_benchmark"
CASES: Final = {"a connection for each request": {"BENCH_RECONNECT": "1"}, "a persistent connection": {}}
VIEWS: Final = {"key and task": "task", "only the body": "store"}
_OPENER: Final = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def measure(run: Run) -> None:
    """Compare the views with Django's default of CONN_MAX_AGE, and with None."""
    run.uses("Django", f"{version('Django')}, gunicorn {version('gunicorn')} with one sync worker, PyMySQL")
    run.uses("stripe", version("stripe"))
    events = run.scaled(30, least=3)
    with running_embedded(run) as system:
        system.environ |= {"DJANGO_SETTINGS_MODULE": "bench.agents.webhook_settings", "BENCH_WEBHOOK_SECRET": SECRET}
        with admin_cursor(system.dsn) as cursor:
            cursor.execute("CREATE TABLE bodies (id INT AUTO_INCREMENT PRIMARY KEY, text LONGTEXT NOT NULL)")
        web_dsn = system.another_account()
        deliver = partial(_deliver, system, web_dsn.user)
        with system.worker("bench.agents.webhook:app"):
            for case in filter(run.wants, CASES):
                with serving(system, ORBIT_RECEIVER_DSN=web_dsn.render(), **CASES[case]) as url:
                    for view in VIEWS.values():
                        deliver(url + view, WARM_UP)
                    sides = (Side(name, partial(deliver, url + view, events)) for name, view in VIEWS.items())
                    run.compare(case, *sides)


def _deliver(system: Embedded, web_user: str, url: str, events: int) -> Sample:
    """Measure so many events. Raises AgentFailed unless each has written one row."""
    before = statements(system.server.admin, web_user)
    times_ms = [_answer_ms(url) for _ in arrivals(events, RATE)]
    with admin_cursor(system.dsn) as cursor:
        wait_until(lambda: cursor.execute("SELECT DISTINCT text FROM bodies") >= events, "each event has its row")
        if (rows := cursor.execute("DELETE FROM bodies")) != events:
            raise AgentFailed(f"{events} events have written {rows} rows")
    used = statements(system.server.admin, web_user) - before
    values = {"p50 ms to answer": median(times_ms), "statements": used.total() / events}
    return Sample(values, facts={"slowest ms": max(times_ms)})


def _answer_ms(url: str) -> float:
    fields = {f"field_{number}": uuid4().hex for number in range(40)}
    body = json.dumps({"id": f"evt_{uuid4().hex}", "object": "event", "data": {"object": fields}})
    signature = stripe.WebhookSignature.generate_signature_header(body, SECRET)
    headers = {"Content-Type": "application/json", "Stripe-Signature": signature}
    request = urllib.request.Request(url, body.encode(), headers)
    begun = time.monotonic()
    with _OPENER.open(request, timeout=START_S):
        return (time.monotonic() - begun) * 1000
