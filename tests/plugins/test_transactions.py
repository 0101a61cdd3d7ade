"""To the plugins of Django and SQLAlchemy, a handler's transaction is the same as the framework's own.

The plugins have an environment of their own, which `nox -s plugins` builds.
"""

import functools
import json
import os
import subprocess
from contextlib import ExitStack

import pytest

from tests.support.checkout import ROOT
from tests.support.plugins import SITES

PYTHON = os.environ.get("SITE_PYTHON")
SITE_OF = {plugin: site for site, plugins in SITES.items() for plugin in plugins}
CACHES = ("cachalot", "cacheops", "dogpile")
FILES = ("cleanup", "sqlalchemy_file", "depot")
ANNOUNCERS = ("on_commit", "cleanup", "lifecycle", "celery", "listeners")

pytestmark = pytest.mark.parametrize("way", ["def", "async"])
either_outcome = pytest.mark.parametrize("committed", [True, False], ids=["committed", "not_committed"])


@pytest.fixture(scope="module")
def observe(mysql, tmp_path_factory):
    """Returns what a scenario of tests/support/plugins/scenarios.py observes. Each runs only once."""
    assert PYTHON, "this needs an environment with the plugins; run: nox -s plugins"

    @functools.cache
    def process_of(site):
        database = mysql.create_database("plugins")
        stack.callback(mysql.drop_database, database)
        process = subprocess.Popen(
            [PYTHON, "-m", "tests.support.plugins", site, tmp_path_factory.mktemp(site)],
            cwd=ROOT,
            env={"PATH": os.environ["PATH"], "SITE_DATABASE": database.admin.render()},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        stack.enter_context(process)
        stack.callback(process.kill)
        return process

    @functools.cache
    def observe(scenario, way, plugins, *arguments):
        plugins = (plugins,) if isinstance(plugins, str) else plugins
        process = process_of(SITE_OF[plugins[0]])
        assert process.poll() is None, "the site has ended in an earlier test"
        print(json.dumps([scenario, way, plugins, *arguments]), file=process.stdin, flush=True)
        try:
            answer = json.loads(process.stdout.readline() or '{"error": "the site has ended"}')
        except BaseException:
            process.kill()  # after a timeout, the next test would get this one's answer
            raise
        if "error" in answer:
            pytest.fail(answer["error"], pytrace=False)
        return answer["seen"]

    with ExitStack() as stack:
        yield observe


def assert_agrees(observe, scenario, way, plugin, rows):
    """Agreement only counts if the plain transaction leaves these rows, and if the plugin takes part at all."""
    plain = observe(scenario, "plain", plugin)
    assert [(one["row"], one["page"]) for one in plain["orders"]] == [(row, row) for row in rows]
    assert any(one["kept"] or one["callbacks"] for one in observe("success", "plain", plugin)["orders"])
    assert observe(scenario, way, plugin) == plain


@pytest.mark.parametrize("plugin", SITE_OF)
@pytest.mark.parametrize(
    ("scenario", "rows"),
    [
        pytest.param(scenario, rows, id=scenario)
        for scenario, rows in {
            "success": ["PAID"],
            "failure": ["NEW"],
            "group": ["PAID", "PAID", "PAID"],
            "another_event_fails": ["PAID", "NEW"],
            "savepoint_is_undone": ["PAID", "NEW"],
            "another_transaction_fails_meanwhile": ["PAID", "NEW"],
        }.items()
    ],
)
def test_rows_caches_files_and_callbacks_agree(observe, scenario, rows, plugin, way):
    assert_agrees(observe, scenario, way, plugin, rows)


@pytest.mark.parametrize("plugin", CACHES)
def test_a_page_that_reads_just_before_the_commit_shows_paid_afterwards(observe, plugin, way):
    assert_agrees(observe, "page_reads_before_the_commit", way, plugin, ["PAID"])


@pytest.mark.parametrize("plugin", CACHES)
def test_what_a_failing_handler_wrote_and_read_is_never_served(observe, plugin, way):
    (order,) = observe("failure", way, plugin)["orders"]
    assert order["reads"] == ["a page reads NEW", "the handler reads REFUNDED", "a page reads NEW"]
    assert order["page"] == "NEW"


@pytest.mark.parametrize("plugin", CACHES)
@pytest.mark.parametrize(
    ("scenario", "row"),
    [
        ("second_event_reads_what_the_first_wrote", "PAID"),
        ("second_event_reads_what_the_first_wrote_and_fails", "NEW"),
        ("third_event_fails_after_the_second_has_read", "NEW"),
        ("second_event_writes_what_the_first_read", "PAID"),
    ],
)
def test_events_of_one_group_share_a_cached_row(observe, scenario, row, plugin, way):
    assert_agrees(observe, scenario, way, plugin, [row])


@pytest.mark.parametrize("plugin", ["cachalot", "cacheops"])
def test_a_callback_reads_the_rows_of_its_own_tenant(observe, plugin, way):
    assert observe("tenants", way, plugin) == 180


@pytest.mark.parametrize("plugin", ["cachalot", "cacheops"])
def test_a_call_reads_what_the_previous_one_has_committed(observe, plugin, way):
    assert observe("cache_is_not_told_yet", way, plugin) == ["a page reads NEW", "the handler reads PAID"]


@either_outcome
@pytest.mark.parametrize("plugin", CACHES)
def test_no_cache_keeps_a_wrong_row_after_a_lost_answer(observe, plugin, committed, way):
    seen = observe("lost_answer", way, plugin, committed)
    for moment, row in (("in doubt", "PAID" if committed else "NEW"), ("settled", "PAID")):
        (order,) = seen[moment]["orders"]
        assert (moment, order["row"], order["page"]) == (moment, row, row)


@pytest.mark.parametrize("plugin", ["cachalot", "cacheops"])
def test_no_cache_keeps_the_row_that_a_page_has_read_before_a_late_commit(observe, plugin, way):
    (order,) = observe("late_commit", way, plugin)["orders"]
    assert (order["reads"], order["row"], order["page"]) == (["a page reads NEW"] * 2, "PAID", "PAID")


@either_outcome
@pytest.mark.parametrize("plugin", FILES)
def test_the_committed_row_keeps_its_file_after_a_lost_answer(observe, plugin, committed, way):
    seen = observe("lost_answer", way, plugin, committed)
    for moment, row in (("in doubt", "PAID" if committed else "NEW"), ("settled", "PAID")):
        (order,) = seen[moment]["orders"]
        assert (moment, order["row"], order["kept"]["has its file"]) == (moment, row, True)


@either_outcome
@pytest.mark.parametrize("plugin", ANNOUNCERS)
def test_a_commit_is_announced_once_although_its_answer_is_lost(observe, plugin, committed, way):
    seen, once = observe("lost_answer", way, plugin, committed), observe("success", "plain", plugin)["announced"]
    assert once
    assert seen["in doubt"]["announced"] == (once if committed else [])
    assert seen["settled"]["announced"] == once


@pytest.mark.parametrize("site", SITES)
def test_a_thousand_calls_leave_no_objects_or_threads_behind(observe, site, way):
    # The plain run takes as long again, so it only runs if there is something to compare.
    # watson connects a signal in each new thread, and Django keeps a finalizer for that (docs/reference/django.md).
    plugins = tuple(plugin for plugin in SITES[site] if plugin != "watson")
    left = observe("memory", way, plugins)
    assert left == {} or left.keys() <= observe("memory", "plain", plugins).keys(), left
