"""Today's code continues each release's open flows, encrypted tasks and schedule, and works beside the newest."""

import json
from contextlib import ExitStack

import pytest

from tests.compat.databases import columns, query, rows
from tests.compat.embedded import EmbeddedShop
from tests.compat.installation import Installation
from tests.compat.releases import FIRST_WITH_FLOWS, PROGRAMS, TODAY, for_data
from tests.support.database.revealing import OLD_KEY, reveals

PROGRAM = PROGRAMS / "open_flows.py"
SETTINGS = {"RECEIVER_HANDLER": "open_flows:app", "RECEIVER_ENCRYPTION_KEYS": OLD_KEY}
SECRET = "only for those with the key"
"""A batch of flows is sent encrypted if its name has this text. The name is an argument of its steps."""

# For each kind of flow: what its steps note in the first queue, what they note afterwards, and Celery's result.
FLOWS = {
    "chain": ([1], [2, 3], ["SUCCESS", 4]),
    "long chain": ([1], [*range(2, 15)], ["SUCCESS", 15]),
    "bodies": ([1], [2, 3], ["SUCCESS", 4]),
    "links": ([1], [2, 3, 10], ["SUCCESS", 2]),
    "retry": ([], [1], ["SUCCESS", 2]),
    "chord": ([1, 20], [10, [2, 11, 21]], ["SUCCESS", 34]),
    "sent callback": ([1, 10], [[2, 11]], ["SUCCESS", 13]),
    "large values": ([], [True], ["SUCCESS", None]),
    "nested": ([1, 10], [2, 20, [11, 21], [3, 32]], ["SUCCESS", 35]),
    "chord in a chain": ([1, 2], [10, [3, 11]], ["SUCCESS", 14]),
    "replaced by a chain": ([1], [2, 3], ["SUCCESS", 4]),
    "replaced by a group": ([1], [10, [2, 11]], ["SUCCESS", 13]),
    "replaced member": ([1], [10, [2, 11]], ["SUCCESS", 13]),
    "early failure": (["LookupError"], ["alarm"], ["FAILURE", "LookupError"]),
    "late failure": ([1], ["LookupError", "alarm"], ["FAILURE", "LookupError"]),
    "failed chord": ([], [1, "ChordError", "alarm"], ["FAILURE", "ChordError"]),
    "after": ([1], [2, 3], None),
}

# The callback of a failed chord stays in the outbox, in case a person repairs the chord.
UNFINISHED = (
    "SELECT COUNT(*) FROM receiver_outbox AS sent LEFT JOIN receiver_task_views AS view USING (task_id)"
    " WHERE view.state IS NULL AND sent.operation_key NOT IN (SELECT operation_key FROM receiver_joins WHERE failed)"
)
UNSENT = "SELECT COUNT(*) FROM receiver_outbox WHERE state = 'waiting'"
UNSTORED = "SELECT COUNT(*) FROM orbit_deliveries WHERE state <> 'ACKED'"
IN_FIRST_QUEUE = (
    "SELECT COUNT(*) FROM orbit_tasks WHERE state NOT IN ('SUCCEEDED', 'FAILED', 'CANCELLED')"
    " AND NOT INSTR(CONCAT(handler, handler_version), 'second') AND handler <> 'shop.report'"
)
DAILY = "SELECT entry_id, last_run_at, runs FROM receiver_beat WHERE name = 'daily'"
IN_CHARGE = "SELECT value->>'$.worker' FROM receiver_state WHERE name = 'beat' AND value <> ''"

each_release = pytest.mark.parametrize("release", for_data(FIRST_WITH_FLOWS), indirect=True)


@pytest.fixture
def shop(release, mysql, tmp_path):
    shop = EmbeddedShop(release, mysql, tmp_path, django=False)
    shop.environ |= SETTINGS
    return shop


def send(shop, tree, batch, kinds=FLOWS):
    """Return Celery's ids by batch and kind."""
    environ = shop.environ | {"RECEIVER_ENCRYPT_ALL": str(int(SECRET in batch))}
    ids = json.loads(tree.run(environ, PROGRAM, "send", batch, *kinds))
    return {(batch, kind): task_id for kind, task_id in ids.items()}


def notes(sent, *, half=False):
    found = []
    for batch, kind in sent:
        first, rest, _ = FLOWS[kind]
        found += [f"{batch}, {kind}: {value}" for value in (first if half else first + rest)]
    return sorted(found)


def assert_results(shop, tree, sent):
    ids = {flow: task_id for flow, task_id in sent.items() if task_id}
    results = json.loads(tree.run(shop.environ, PROGRAM, "read", *ids.values()))
    assert dict(zip(ids, results, strict=True)) == {(batch, kind): FLOWS[kind][2] for batch, kind in ids}


def wait_for_none(shop, *counts):
    """One statement reads all counts, so that it misses no task on its way from one table to the next."""
    shop.wait_for("SELECT " + ", ".join(f"({count})" for count in counts), ((0,) * len(counts),))


def tables_with_the_secret(shop):
    tables = rows(shop.database, columns(shop.database))
    return [table for table, content in tables.items() if reveals(str(content).encode(), SECRET)]


def leave_open_flows(shop, tree):
    """Leave flows that are half run, flows whose first results wait in Orbit, and flows in the outbox."""
    sent = send(shop, tree, "half run") | send(shop, tree, f"half run {SECRET}")
    with shop.working(tree, "first"):
        wait_for_none(shop, UNSENT, IN_FIRST_QUEUE, UNSTORED)
        assert shop.runs() == notes(sent, half=True)
        ((subscription,),) = shop.sql("SELECT subscription_id FROM orbit_subscriptions")
        shop.run(tree, "orbit", "sub", "pause", subscription)
        sent |= send(shop, tree, "not stored") | send(shop, tree, f"not stored {SECRET}")
        wait_for_none(shop, UNSENT, IN_FIRST_QUEUE)
    assert shop.sql(UNSTORED)[0][0] >= 2 * len(FLOWS)
    shop.run(tree, "orbit", "sub", "resume", subscription)
    return sent | send(shop, tree, "in the outbox")


@each_release
def test_todays_worker_finishes_the_releases_open_flows(release, shop):
    sent = leave_open_flows(shop, release)
    shop.migrate(TODAY)
    with shop.working(TODAY, "first,second"):
        wait_for_none(shop, UNFINISHED, UNSTORED)
    assert shop.runs() == notes(sent)
    assert_results(shop, TODAY, sent)
    assert tables_with_the_secret(shop) == ["runs"]
    shop.run(TODAY, "receiver", "status")


@pytest.mark.long
def test_the_releases_worker_finishes_todays_open_flows_after_a_rollback(release, shop):
    shop.migrate(TODAY)
    sent = leave_open_flows(shop, TODAY)
    with shop.working(release, "first,second"):
        wait_for_none(shop, UNFINISHED, UNSTORED)
    assert shop.runs() == notes(sent)
    assert_results(shop, release, sent)


@pytest.mark.long
@pytest.mark.parametrize(("old", "new"), [("second", "first"), ("first", "second")])
def test_each_flow_passes_through_workers_of_both_versions(release, shop, old, new):
    shop.migrate(TODAY)
    with shop.working(release, old), shop.working(TODAY, new):
        sent = send(shop, release, "release") | send(shop, TODAY, "today") | send(shop, TODAY, SECRET)
        wait_for_none(shop, UNFINISHED, UNSTORED)
    assert shop.runs() == notes(sent)
    versions = shop.sql("SELECT version FROM runs WHERE name LIKE 'today, chain:%'")
    assert set(versions) == {(release.root.name,), (TODAY.root.name,)}
    assert tables_with_the_secret(shop) == ["runs"]
    for tree in (release, TODAY):
        assert_results(shop, tree, sent)
        shop.run(tree, "receiver", "status")


@pytest.mark.long
@each_release
def test_a_retry_by_hand_continues_a_chord_that_has_failed_with_the_release(release, shop):
    sent = send(shop, release, "old", ["failed chord"])
    with shop.working(release, "first,second"):
        wait_for_none(shop, UNFINISHED, UNSTORED)
    shop.migrate(TODAY)
    ((failed,),) = shop.sql("SELECT task_id FROM orbit_tasks WHERE state = 'FAILED'")
    shop.run(TODAY, "orbit", "task", "retry", failed)
    with shop.working(TODAY, "first,second", SHOP_REPAIRED="1"):
        wait_for_none(shop, IN_FIRST_QUEUE, UNFINISHED, UNSTORED)
    assert shop.runs() == sorted([*notes(sent), "old, failed chord: [7, 2]"])


def with_beat(shop, tree):
    return shop.working(tree, "first", RECEIVER_BEAT="1")


def wait_for_runs_by(shop, worker):
    shop.wait_for(IN_CHARGE, ((worker,),))
    ((before,),) = shop.sql("SELECT COALESCE(SUM(runs), 0) FROM receiver_beat")
    shop.wait_for(f"SELECT SUM(runs) > {before} + 1 FROM receiver_beat", ((1,),))


@each_release
def test_todays_worker_continues_the_releases_schedule(release, shop):
    with with_beat(shop, release):
        wait_for_runs_by(shop, "release@shop")
    (before,) = shop.sql(DAILY)
    shop.migrate(TODAY)
    with with_beat(shop, TODAY):
        wait_for_runs_by(shop, "today@shop")
    assert shop.sql(DAILY) == (before,)
    assert shop.sql("SELECT SUM(runs) FROM receiver_beat") == shop.sql("SELECT COUNT(*) FROM receiver_outbox")


@pytest.mark.long
def test_the_schedule_passes_to_todays_worker_and_back(release, shop):
    with ExitStack() as old, ExitStack() as new:
        old.enter_context(with_beat(shop, release))
        wait_for_runs_by(shop, "release@shop")
        (before,) = shop.sql(DAILY)
        shop.migrate(TODAY)
        new.enter_context(with_beat(shop, TODAY))
        shop.wait_for("SELECT COUNT(DISTINCT name) FROM orbit_worker_instances", ((2,),))
        old.close()
        wait_for_runs_by(shop, "today@shop")
        old.enter_context(with_beat(shop, release))
        new.close()
        wait_for_runs_by(shop, "release@shop")
        ((sent,),) = shop.sql("SELECT SUM(runs) FROM receiver_beat")
        shop.wait_for(f"SELECT COUNT(*) >= {sent} FROM runs", ((1,),))
    assert shop.sql(DAILY) == (before,)
    assert shop.sql("SELECT SUM(runs) FROM receiver_beat") == shop.sql("SELECT COUNT(*) FROM receiver_outbox")


@pytest.mark.long
@each_release
def test_a_replay_of_the_releases_results_sends_no_step_again(release, mysql, tmp_path):
    """After a restore, a separate Orbit can only recognise the steps by their keys."""
    at_rest = f"DUAL WHERE ({UNFINISHED}) = 0"
    tasks = "SELECT operation_key, handler FROM tasks ORDER BY 1"
    tables = [f"receiver_{name}" for name in ("inbox", "task_views", "outbox", "results", "joins", "members")]
    with Installation(release, mysql, tmp_path) as shop:
        shop.environ |= SETTINGS | {"SHOP_DSN": shop.inbox.render()}
        shop.run("receiver", "init", "--subscribe")
        query(shop.inbox, "CREATE TABLE runs (name VARCHAR(128), version VARCHAR(255))")
        sent = send(shop, release, "plain") | send(shop, release, SECRET, ["bodies", "chord"])
        for table in tables:
            query(shop.inbox, f"CREATE TABLE backup_{table} AS SELECT * FROM {table}")
        shop.run_until(1, at_rest, "receiver", "work", "-Q", "first,second")
        before = query(shop.platform, tasks)

        for table in tables:
            query(shop.inbox, f"DELETE FROM {table}")
            query(shop.inbox, f"INSERT INTO {table} SELECT * FROM backup_{table}")
        query(shop.inbox, "DELETE FROM runs")
        shop.upgrade()
        shop.run("receiver", "migrate")
        # A hand-back has no value, so the one that its function returns now cannot be compared.
        shop.run("receiver", "replay", "--all", "--accept-other-arguments")
        # Only a worker can store the states of those tasks again, so each is sent once more, and skips its function.
        resent = {
            key for (key,) in query(shop.inbox, "SELECT operation_key FROM receiver_outbox WHERE state = 'refused'")
        }
        shop.run("receiver", "outbox", "retry", "--all")
        shop.run_until(1, at_rest, "receiver", "work", "-Q", "first,second")

        assert tuple(task for task in query(shop.platform, tasks) if task[0] not in resent) == before
        bodies = [f"{batch}, {step}" for batch in ("plain", SECRET) for step in ("bodies: 1", "bodies: 2", "chord: 20")]
        bodies.append("plain, long chain: 3")
        assert sorted(name for (name,) in query(shop.inbox, "SELECT name FROM runs")) == sorted(bodies)
        assert len(resent) == len(bodies)
        assert "other arguments" not in shop.run("receiver", "status")
        assert_results(shop, TODAY, sent)
