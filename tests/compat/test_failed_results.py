"""Each release leaves failed results in all states that it has. After the upgrade, each decision still holds."""

import json
import re
from types import SimpleNamespace

import httpx
import pytest

from tests.compat.bookings import Bookings
from tests.compat.databases import query
from tests.compat.releases import (
    FIRST_WITH_BUTTONS,
    FIRST_WITH_CLOSING,
    FIRST_WITH_DISCARDS,
    FIRST_WITH_REOPENING,
    FIRST_WITH_REPLAY,
    FIRST_WITH_RETRIES_TABLE,
    TODAY,
    for_data,
    since,
)
from tests.support.page_login import AUTH, PASSWORD

# For each result: the first release that can leave it, and its state in the quarantine.
RESULTS = {
    "open": (FIRST_WITH_REPLAY, "open"),
    "refused by a replay": (FIRST_WITH_REPLAY, "open"),
    "discarded": (FIRST_WITH_DISCARDS, "discarded"),
    "stored after a discard": (FIRST_WITH_DISCARDS, "stored"),
    "requested": (FIRST_WITH_BUTTONS, "open"),
    "failed on request": (FIRST_WITH_BUTTONS, "open"),
    "discarded and requested": (FIRST_WITH_BUTTONS, "discarded"),
    "requested and discarded": (FIRST_WITH_BUTTONS, "discarded"),
    "held": (FIRST_WITH_REOPENING, None),
}
EARLIER = {"refused by a replay": "fails", "held": "dies"}
"""These are from before the subscription."""
REQUESTED = {"requested", "discarded and requested"}
GIVEN_UP = {"discarded", "requested and discarded"}

pytestmark = pytest.mark.parametrize("release", for_data(FIRST_WITH_REPLAY), indirect=True)


def entries(shop):
    names = {task: name for name, task in shop.tasks.items()}
    lines = shop.run("receiver", "quarantine", "list", "--all", "--json").splitlines()
    return {names[entry["task_id"]]: entry for entry in map(json.loads, lines)}


def has_request(shop, name):
    """Ask in the form in which the release stores the request for an open entry."""
    is_in_table = shop.tree.root.name in since(FIRST_WITH_RETRIES_TABLE)
    requests = "receiver_retries WHERE pending" if is_in_table else "receiver_quarantine WHERE times_seen = 0"
    return bool(query(shop.inbox, f"SELECT 1 FROM {requests} AND delivery_id = '{shop.entry(name)}'"))


def pages(shop):
    environ = shop.environ | {"RECEIVER_PAGE_TOKEN": PASSWORD}
    with TODAY.start(environ, "receiver", "dashboard", "--page=127.0.0.1:0", with_errors=True) as dashboard:
        url = next(found[0] for line in dashboard.stdout if (found := re.search(r"http://127.0.0.1:\d+", line)))
        with httpx.Client(base_url=url, auth=AUTH, timeout=60) as http:
            return {name: http.get(f"/task?id={task}").raise_for_status().text for name, task in shop.tasks.items()}


def leave_results(shop, names):
    for name in names & EARLIER.keys():
        shop.arrive(name, handler=EARLIER[name])
    shop.subscribe()
    delivered = names - EARLIER.keys()
    for name in delivered:
        shop.arrive(name, handler="fails")
    if "requested" in names:
        # For a delivery that is due, a button stores no request. So their backoff must outlast this function.
        query(shop.platform, "UPDATE deliveries SET attempts = 6, epoch = 6")
    shop.consume_until(lambda: all(map(shop.entry, delivered)), "the refusals")
    if "requested" in names:
        shop.press("retry", "failed on request")
        shop.consume_until(lambda: not has_request(shop, "failed on request"), "the requested retry")
        shop.press("retry", "requested")
        shop.press("retry", "requested and discarded")
        shop.press("discard", "requested and discarded")
        shop.press("discard", "discarded and requested")
        shop.press("retry", "discarded and requested")
    if "discarded" in names:
        for name in ("discarded", "stored after a discard"):
            shop.run("receiver", "quarantine", "discard", shop.entry(name))
        shop.fix("stored after a discard")
        shop.run("receiver", "quarantine", "retry", shop.entry("stored after a discard"), "--include-discarded")
    for name in sorted(names & EARLIER.keys(), reverse=True):
        code, output = shop.tree.attempt(shop.environ, "receiver", "replay", "--task", shop.tasks[name])
        assert code == (1 if EARLIER[name] == "fails" else -9), output


@pytest.fixture(scope="module")
def upgraded(release, mysql, tmp_path_factory):
    """The shop, and what the commands of both versions have shown before today's receiver has run."""
    names = {name for name, (first, _) in RESULTS.items() if release.root.name in since(first)}
    with Bookings(release, mysql, tmp_path_factory.mktemp("failed")) as shop:
        leave_results(shop, names)
        seen = SimpleNamespace(names=names, before=entries(shop))
        shop.upgrade()
        seen.after = entries(shop)
        seen.status = json.loads(TODAY.attempt(shop.environ, "receiver", "status", "--json")[1].splitlines()[-1])
        yield shop, seen


def test_the_quarantine_shows_the_same(release, upgraded):
    _, seen = upgraded
    states = {name: state for name, (_, state) in RESULTS.items() if state and name in seen.names}
    assert {name: entry["state"] for name, entry in seen.after.items()} == states
    uncounted = set() if release.root.name in since(FIRST_WITH_RETRIES_TABLE) else seen.names & REQUESTED
    assert {name for name, old in seen.before.items() if old["times_seen"] == "0"} == uncounted
    for name, old in seen.before.items():
        fields = old.keys() - ({"times_seen"} if name in uncounted else set())
        assert {field: seen.after[name].get(field) for field in fields} == {field: old[field] for field in fields}


@pytest.mark.long
def test_the_dashboard_shows_the_requests_and_their_notes(release, upgraded):
    """A receiver must have adopted them. While the subscription is paused, it carries out none."""
    shop, seen = upgraded
    requests = "SELECT COUNT(*) FROM receiver_retries WHERE pending"
    shop.run("orbit", "sub", "pause", shop.subscription)
    if seen.names & REQUESTED:
        shop.consume_until(lambda: query(shop.inbox, requests) == ((len(REQUESTED),),), "the adoption")
    shown = pages(shop)
    shop.run("orbit", "sub", "resume", shop.subscription)

    def pages_with(text):
        return {name for name, page in shown.items() if text in page}

    assert pages_with("being retried") == seen.names & REQUESTED
    if release.root.name in since(FIRST_WITH_CLOSING):
        assert pages_with("Retry requested, after") == {name for name in seen.names if "request" in name}
        assert pages_with("The retry that a person asked for has failed") == {"failed on request"}


def test_status_counts_what_is_neither_stored_nor_given_up(upgraded):
    _, seen = upgraded
    failed = {name for name in seen.names if RESULTS[name][1] == "open"}
    assert seen.status["failing"] == len(failed)


def test_after_a_fix_each_result_has_its_row_unless_it_was_given_up(upgraded):
    shop, seen = upgraded
    shop.fix()
    shop.run("receiver", "quarantine", "retry", shop.entry("refused by a replay"))
    shop.end_leases()
    unfinished = "SELECT 1 FROM deliveries WHERE state NOT IN ('ACKED', 'DISCARDED')"
    wanted = seen.names - GIVEN_UP
    shop.consume_until(lambda: shop.rows().keys() >= wanted and not query(shop.platform, unfinished), "the rows")
    shop.run("receiver", "replay", "--all")

    assert shop.rows() == dict.fromkeys(wanted, 1)
    shop.run("receiver", "status")
    shop.run("receiver", "verify", "--platform")
