"""The dashboard's pages with 1,000,000 stored and 100,000 waiting tasks, compared with 10,000 and 1,000.

Both sizes are a Django project with an embedded Orbit, on one server with a buffer pool of 2 GiB. gunicorn serves its
admin, and a time is that from a request until its whole answer. `bench.shop` has the proportions of the tasks.

First the waiting tasks are in Orbit, behind a worker whose slots are all taken. Then the worker stops, and as many
again wait in the outbox.
"""

from __future__ import annotations

import shutil
import time
from contextlib import ExitStack
from functools import partial
from http import HTTPStatus
from importlib.metadata import version
from statistics import median
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import urlencode

from bench.agents.dashboard import NAMES
from bench.browser import Browser, browsing
from bench.harness.agent import AgentFailed
from bench.harness.meters import database_load
from bench.harness.peer import Missing
from bench.harness.rounds import Run, Sample, Side
from bench.orbit import mysql_settings, run_folder
from bench.shop import RETRIED, Shop
from orbit.sandbox import mysql_server
from orbit.sandbox.mysql.server import admin_cursor

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from bench.shop import Call

REQUESTS: Final = 5
"""A round takes the median of so many requests."""
GIB: Final = 1024**3
BYTES_A_TASK: Final = 15_000
NO_WORKER: Final = "no worker, first page"


class Page(NamedTuple):
    """A request, and a pattern that only the right answer has."""

    link: str
    pattern: str


FIRST_PAGE: Final = Page("./", r'(?s)tasks need a person.*ConnectionError at.*id="queues"')


class Site(NamedTuple):
    """One size: its tables, its browser, and the account of its web server."""

    shop: Shop
    browser: Browser
    user: str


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
            sites = [Site(shop, *web.enter_context(browsing(shop.system))) for shop in shops]
            for shop in shops:
                shop.await_routines()
            pages = [pages_of(shop.ids) for shop in shops]
            for case in pages[0]:
                _compare(run, case, sites, [own[case] for own in pages])
        if run.wants(NO_WORKER):
            for shop in shops:
                shop.fill_outbox()
            _compare(run, NO_WORKER, sites, [FIRST_PAGE] * len(sites))


def pages_of(ids: Mapping[Call, str]) -> dict[str, Page]:
    """The pages that an operator opens most, and the slowest lists, by the names of their cases."""
    return {
        "first page": FIRST_PAGE,
        "all": _list(r"shop\.job"),
        "waiting": _list('class="state waiting"', state="waiting"),
        "failed": _list('class="state failed"', state="failed"),
        "a rare name": _list(NAMES[-1], name=NAMES[-1]),
        "successes of one name in 400": _list(NAMES[15], state="succeeded", name=NAMES[15]),
        "a task by Celery's id": Page(f"task?id={ids[RETRIED]}", "Asked for a retry"),
    }


def _list(in_a_row: str, **conditions: str) -> Page:
    return Page(f"list?{urlencode(conditions)}", f"(?s)<tbody>.*{in_a_row}")


def _compare(run: Run, case: str, sites: Sequence[Site], pages: Sequence[Page]) -> None:
    if not run.wants(case):
        return
    sides = []
    for site, page in zip(sites, pages, strict=True):
        _milliseconds(site.browser, page)  # loads the code, and reads the tables' pages into memory
        sides.append(Side(f"{site.shop.stored:,} tasks", partial(_sample, site, page)))
    run.compare(case, *sides)


def _sample(site: Site, page: Page) -> Sample:
    before = database_load(site.shop.admin, site.user)
    times = [_milliseconds(site.browser, page) for _ in range(REQUESTS)]
    used = database_load(site.shop.admin, site.user) - before
    sample = Sample({"ms": median(times)} | {name: count / REQUESTS for name, count in used.items()})
    return sample.only("ms", "statements") if page == FIRST_PAGE else sample.only("ms")


def _milliseconds(browser: Browser, page: Page) -> float:
    begun = time.monotonic()
    shown = browser.open(page.link)
    seconds = time.monotonic() - begun
    shown.found(page.pattern)
    # The first page also appears if a check has run out of time.
    if shown.status != HTTPStatus.OK or "A check got no answer" in shown.html:
        raise AgentFailed(f"{page.link} has answered with the status {shown.status}\n{shown.html}")
    return seconds * 1000
