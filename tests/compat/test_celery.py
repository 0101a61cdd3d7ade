"""Each release leaves Celery tasks waiting at every stage, and today's code runs each of them once."""

import json
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest

from tests.compat.databases import query
from tests.compat.installation import Installation
from tests.compat.releases import FIRST_WITH_CELERY, PROGRAMS, for_data

SHOP = PROGRAMS / "celery_shop.py"
PLACES = ("in Orbit", "in the outbox")
KINDS = ("plain", "chain", "eta", "distant", "watched", "credit")

# For each kind of task: the rows that it leads to, by the end of their names, and the value at the end of its chain.
RUNS = {
    "plain": ({"": 1}, 2),
    "chain": ({"": 1, ", next": 2}, 3),
    "eta": ({"": 1}, 2),
    "distant": ({}, None),
    "watched": ({"": 2}, None),
    "credit": ({"": 5, ", receipt": 5, ", signal": 10, ", next": 10}, 11),
    "refund": ({"": 5, ", receipt": 5}, 10),
}
SENT = {
    "unannounced": "credit",
    "undelivered": "refund",
    **{f"{kind} {place}": kind for place in PLACES for kind in KINDS},
}
EXPECTED = sorted((name + end, value) for name, kind in SENT.items() for end, value in RUNS[kind][0].items())
# A task is in the outbox before the result of the one that sends it is stored. So this has a row only at the very end.
ALL_DONE = (
    "DUAL WHERE (SELECT COUNT(*) FROM receiver_outbox LEFT JOIN receiver_task_views AS view USING (task_id)"
    f" WHERE view.state IS NULL) = {len(PLACES)}"  # the distant tasks
)

pytestmark = pytest.mark.parametrize("release", for_data(FIRST_WITH_CELERY), indirect=True)


def send(shop, *names):
    return json.loads(shop.run(SHOP, *(f"{SENT[name]}:{name}" for name in names)))


def runs(shop):
    return sorted(query(shop.inbox, "SELECT name, value FROM runs"))


def handlers(dsn, rows):
    return sorted(handler for (handler,) in query(dsn, f"SELECT handler FROM {rows}"))


def leave_tasks(shop):
    """Return Celery's ids by name. Without a worker, `consume` only relays, and runs the bodies of `exactly_once`."""
    submitted, succeeded = "receiver_outbox WHERE state = 'submitted'", "tasks WHERE state = 'SUCCEEDED'"
    ids = send(shop, "unannounced")
    shop.run_until(1, submitted, "receiver", "consume")
    shop.run_until(1, succeeded, "orbit", "worker", "celery_shop:runner", dsn=shop.platform)
    ids |= send(shop, "undelivered", *(f"{kind} in Orbit" for kind in KINDS))
    shop.run_until(len(ids) + 2, submitted, "receiver", "consume")  # with the receipt and the announcement
    shop.run_until(2, succeeded, "orbit", "worker", "celery_shop:runner", "--queues=refunds", dsn=shop.platform)
    return ids | send(shop, *(f"{kind} in the outbox" for kind in KINDS))


@pytest.fixture(scope="module")
def shop(release, mysql, tmp_path_factory):
    with Installation(release, mysql, tmp_path_factory.mktemp("celery")) as shop:
        shop.environ |= {"RECEIVER_HANDLER": "celery_shop:app", "SHOP_BACKEND": str(tmp_path_factory.mktemp("backend"))}
        shop.run("receiver", "init", "--subscribe")
        query(shop.inbox, "CREATE TABLE runs (name VARCHAR(128), value INT, ran_at DATETIME(6))")
        yield shop


@pytest.fixture(scope="module")
def left(shop):
    """What the release has left. Today's code has then worked until it had nothing more to do."""
    left = SimpleNamespace(ids=leave_tasks(shop), runs=runs(shop))
    left.in_orbit = handlers(shop.platform, "tasks WHERE state = 'WAITING'")
    left.in_outbox = handlers(shop.inbox, "receiver_outbox WHERE state = 'waiting'")
    left.undelivered = query(shop.platform, "SELECT state FROM deliveries WHERE state <> 'ACKED'")
    shop.upgrade()
    shop.run("receiver", "migrate")
    shop.run_until(1, ALL_DONE, "receiver", "work")
    return left


def test_the_release_has_left_tasks_at_every_stage(left):
    each_kind = ["shop.add"] * 4 + ["shop.credit", "shop.watched"]
    assert left.in_outbox == each_kind
    assert left.in_orbit == ["celery.announce", "shop.add", *each_kind]
    assert left.undelivered == (("PENDING",),)
    assert left.runs == [("unannounced", 5)]


@pytest.mark.usefixtures("left")
def test_each_task_runs_once_with_all_that_follows_it(shop):
    assert runs(shop) == EXPECTED


def test_the_result_backend_has_each_value_under_the_released_id(shop, left):
    found = dict(zip(left.ids, json.loads(shop.run(SHOP, "--read", *left.ids.values())), strict=True))
    for name, kind in SENT.items():
        value = {"name": name, "note": "结果"} if kind == "watched" else RUNS[kind][1]
        assert found[name] == ["PENDING" if kind == "distant" else "SUCCESS", value], name


def test_an_eta_holds(shop, left):
    for place in PLACES:
        [(ran_at,)] = query(shop.inbox, f"SELECT ran_at FROM runs WHERE name = 'eta {place}'")
        [(request,)] = query(shop.inbox, f"SELECT request FROM receiver_outbox WHERE INSTR(request, 'eta {place}')")
        eta = json.loads(request)["payload"]["headers"]["eta"]
        assert ran_at.replace(tzinfo=UTC) >= datetime.fromisoformat(eta)
    waiting = query(shop.platform, "SELECT labels->>'$.id' FROM tasks WHERE state = 'WAITING'")
    assert {one for (one,) in waiting} == {left.ids[f"distant {place}"] for place in PLACES}


@pytest.mark.usefixtures("left")
def test_a_replay_of_a_released_body_leads_to_the_tasks_that_it_has_sent(shop):
    """The outbox has lost them, as after a restore. So Orbit must know them by their keys."""
    tasks = query(shop.platform, "SELECT task_id FROM tasks ORDER BY 1")
    of_body = "receiver_outbox WHERE INSTR(request, 'unannounced') AND"
    [(task,)] = query(shop.inbox, f"SELECT task_id FROM {of_body} handler = 'shop.credit'")
    view = f"receiver_task_views WHERE task_id = '{task}'"
    query(shop.inbox, f"DELETE FROM receiver_inbox WHERE event_id = (SELECT last_event_id FROM {view})")
    query(shop.inbox, f"DELETE FROM {view}")
    query(shop.inbox, "DELETE FROM runs WHERE name = 'unannounced'")
    query(shop.inbox, f"DELETE FROM {of_body} (handler = 'celery.announce' OR INSTR(request, 'receipt'))")

    assert "applied=1" in shop.run("receiver", "replay", "--all").split()
    # The replay announces nothing again. A hand-back has no value to compare, so the task's later steps would wait.
    submitted = "SELECT COUNT(*) FROM receiver_outbox WHERE state = 'submitted'"
    assert query(shop.inbox, submitted) == ((len(tasks) - 1,),)
    assert query(shop.inbox, "SELECT handler FROM receiver_outbox WHERE state <> 'submitted'") == (("shop.credit",),)
    shop.run("receiver", "replay", "--missing", "--accept-other-arguments")
    assert not query(shop.inbox, "SELECT 1 FROM receiver_outbox WHERE state <> 'submitted'")
    assert query(shop.platform, "SELECT task_id FROM tasks ORDER BY 1") == tasks
    assert runs(shop) == EXPECTED
