"""The dashboard's pages with 1,000,000 stored and 100,000 waiting tasks, compared with 10,000 and 1,000.

Both sizes are a Django project with an embedded Orbit, on one server with a buffer pool of 2 GiB. gunicorn serves its
admin, and a time is that from a request until its whole answer. `bench.shop` has the proportions of the tasks.

First the waiting tasks are in Orbit, behind a worker whose slots are all taken. Then the worker stops, and as many
again wait in the outbox.
"""

from __future__ import annotations

import re
import shutil
import time
import uuid
from contextlib import ExitStack
from functools import partial
from http import HTTPStatus
from importlib.metadata import version
from statistics import median
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import urlencode

from bench.agents.dashboard import NAMES, SLOTS
from bench.browser import Browser, browsing
from bench.harness.agent import AgentFailed
from bench.harness.meters import database_load
from bench.harness.peer import Missing
from bench.harness.rounds import Run, Sample, Side
from bench.orbit import mysql_settings, run_folder
from bench.shop import CHORD, RETRIED, Shop
from orbit.sandbox import mysql_server
from orbit.sandbox.mysql.server import admin_cursor

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from bench.shop import Call

REQUESTS: Final = 5
"""A round takes the median of so many requests."""
GIB: Final = 1024**3
BYTES_A_TASK: Final = 15_000
NO_WORKER: Final = "no worker, "
WITHOUT_WORKER: Final = ("first page", "all", "scheduled", "waiting", "a rare name", "a queue", "an unknown id")
"""These pages are measured again when the outbox is full."""


class Page(NamedTuple):
    """A request, and a pattern that only the right answer has."""

    link: str
    pattern: str
    status: int = HTTPStatus.OK


class Site(NamedTuple):
    """One size: its tables, its browser, the account of its web server, and its pages by the names of their cases."""

    shop: Shop
    browser: Browser
    user: str
    pages: Mapping[str, Page]


def measure(run: Run) -> None:
    """Fill both databases, and compare each page."""
    sizes = [factor * run.scaled(10_000, least=100) for factor in (100, 1)]
    with run_folder() as folder, mysql_server(own=True) as server, ExitStack() as web:
        if shutil.disk_usage(folder).free < sizes[0] * BYTES_A_TASK:
            raise Missing(f"{sizes[0]} tasks need {sizes[0] * BYTES_A_TASK / 1e9:.0f} GB of free disk")
        with admin_cursor(server.admin) as cursor:
            cursor.execute(f"SET GLOBAL innodb_buffer_pool_size = {2 * GIB}, GLOBAL innodb_redo_log_capacity = {GIB}")
        begun = time.monotonic()
        shops = [Shop(server, folder / str(size), size) for size in sizes]
        run.say(f"the tables were filled in {time.monotonic() - begun:.0f} s")
        run.uses("MySQL", mysql_settings(server.admin))
        run.uses("Django", f"{version('django')}, gunicorn {version('gunicorn')} with one sync worker, PyMySQL")
        with ExitStack() as workers:
            for shop in shops:
                workers.enter_context(shop.behind_busy_worker())
            sites = []
            for shop in shops:
                shop.await_routines()
                browser, user = web.enter_context(browsing(shop.system))
                sites.append(Site(shop, browser, user, pages_of(shop.ids, browser)))
            _compare(run, sites, "", list(sites[0].pages))
            run.uses("Cancel all", f"{_cancelled_a_second(sites[0].browser):.0f} tasks/s")
        for shop in shops:
            shop.fill_outbox()
        _compare(run, sites, NO_WORKER, WITHOUT_WORKER)


def pages_of(ids: Mapping[Call, str], browser: Browser) -> dict[str, Page]:
    """Some links come from other pages, as they do for a person."""
    states = ("scheduled", "waiting", "running", "succeeded", "failed", "needs_review", "cancelled")
    failed = browser.open(f"list?state=failed&name={NAMES[2]}")
    cause = failed.found(r'class="cause">(TimeoutError[^<]*)')
    selection = dict.fromkeys(re.findall(r'name="(run:\w+)"', browser.open("list?state=waiting").html)[:20], "on")
    return {
        "first page": Page("./", r'(?s)tasks need a person.*ConnectionError at.*id="queues"'),
        "all": _list(r"shop\.job"),
        **{state: _list(f'class="state {state}"', state=state) for state in states},
        "a frequent name": _list(NAMES[0], name=NAMES[0]),
        "successes of one name in 400": _list(NAMES[15], state="succeeded", name=NAMES[15]),
        "a rare name": _list(NAMES[-1], name=NAMES[-1]),
        "a queue": _list('"Queue">mail<', queue="mail"),
        "the last day": _list('class="state succeeded"', state="succeeded", since="day"),
        "a cause": _list("TimeoutError", state="failed", name=NAMES[2], cause=cause, place="orbit"),
        "a second page": Page(browser.open("list").found(r'href="([^"]*)" rel="next"'), r"(?s)shop\.job.*>Newest<"),
        "flows": _list("It waits for other tasks", flows="only"),
        "a task by Celery's id": Page(f"task?id={ids[RETRIED]}", "Asked for a retry"),
        "an unknown id": Page(f"task?id={uuid.uuid4()}", "No task has this id", HTTPStatus.NOT_FOUND),
        "a flow": Page(f"task?id={ids[CHORD]}", "The chord that it waits for"),
        "workers": Page("workers", rf"(?s){SLOTS} of {SLOTS}.*state running"),
        "schedules": Page("schedules", r"shop\.report"),
        "a confirmation": Page(
            f"change?{urlencode({'do': 'cancel', **selection})}", rf"Cancel {len(selection)} tasks\?"
        ),
    }


def _list(in_a_row: str, **conditions: str) -> Page:
    return Page(f"list?{urlencode(conditions)}", f"(?s)<tbody>.*{in_a_row}")


def _compare(run: Run, sites: Sequence[Site], prefix: str, names: Sequence[str]) -> None:
    for name in filter(lambda name: run.wants(prefix + name), names):
        for site in sites:
            _milliseconds(site.browser, site.pages[name])  # loads the code, and reads the tables' pages into memory
        sides = [Side(f"{site.shop.stored:,}", partial(_sample, site, site.pages[name])) for site in sites]
        run.compare(prefix + name, *sides)


def _sample(site: Site, page: Page) -> Sample:
    before = database_load(site.shop.admin, site.user)
    times = [_milliseconds(site.browser, page) for _ in range(REQUESTS)]
    used = database_load(site.shop.admin, site.user) - before
    return Sample({"ms": median(times)}, facts={name: count / REQUESTS for name, count in used.items()})


def _milliseconds(browser: Browser, page: Page) -> float:
    begun = time.monotonic()
    shown = browser.open(page.link)
    seconds = time.monotonic() - begun
    shown.found(page.pattern)
    # The first page also appears if a check has run out of time.
    if shown.status != page.status or "A check got no answer" in shown.html:
        raise AgentFailed(f"{page.link} has answered with the status {shown.status}\n{shown.html}")
    return seconds * 1000


def _cancelled_a_second(browser: Browser) -> float:
    """Press "Cancel all" for the waiting tasks, and go on once."""
    question = browser.open("change?do=cancel&all=on&state=waiting&flows=no")
    begun = time.monotonic()
    answer = browser.open("change", question.form)
    seconds = time.monotonic() - begun
    return int(answer.found(r"([\d,]+) tasks(?: of [\d,]+)? (?:so far|were cancelled)").replace(",", "")) / seconds
