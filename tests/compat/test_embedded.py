"""Today's code takes over each release's embedded Orbit, and its workers run beside those of the newest."""

import json
import os
import signal
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.compat.databases import broken_columns, columns, rows
from tests.compat.embedded import EmbeddedShop
from tests.compat.releases import FIRST_EMBEDDED, PROGRAMS, RELEASES, TODAY, Tree, changed_copy, for_data

# The kinds of programs/embedded_shop.py that the release's worker gets, with their tasks' states in Orbit afterwards.
WORKED = {
    "plain": ["SUCCEEDED"],
    "large": ["SUCCEEDED"],
    "retries": ["CANCELLED", "SUCCEEDED"],
    "requeues": ["CANCELLED", "SUCCEEDED"],
    "credit": ["SUCCEEDED"],
    "refused": ["SUCCEEDED"],
    "revoked": ["CANCELLED"],
    "fails": ["FAILED"],
    "crashes": ["NEEDS_REVIEW"],
    "postponed": ["CANCELLED", "WAITING"],
    "chain": ["WAITING"],  # its second step
}
RAN = ["chain", "credit", "large", "limited", "plain", "requeues", "retries"]
PLACES = ("in Orbit", "in the outbox")
RUNNING = ("plain", "large", "retries", "credit")
DROPPED = ("revoked", "stamped", "cancelled")
WAITING = (*RUNNING, *DROPPED, "distant")
NOT_DUE = len(PLACES) + 1
"""The distant tasks, and the one that waits for its turn."""
SHOWN = ("fails", "crashes", "postponed")
REMOVABLE = "SELECT COUNT(*) FROM orbit_tasks WHERE state = 'SUCCEEDED' AND handler = 'shop.plain'"

each_release = pytest.mark.parametrize("release", for_data(FIRST_EMBEDDED), indirect=True)


def pong(name):
    return [{name: {"ok": "pong"}}]


def states(shop, celery_id):
    found = shop.sql(
        f"SELECT state FROM orbit_tasks WHERE labels->>'$.id' = '{celery_id}' AND handler NOT LIKE '%announce'"
    )
    return sorted(state for (state,) in found)


def shown(shop, tree, ids):
    return [json.loads(shop.run(tree, "orbit", "task", "show", ids[name], "--json")) for name in SHOWN]


def kept(names):
    """Leave out the tables in which a migration notes itself, and the fences, which every node changes."""
    own = ("orbit_alembic_version", "django_migrations", "0_orbit_fence", "zzz_orbit_fence")
    return [(table, column) for table, column in names if table not in own]


def leave_tasks(shop, release):
    """Return Celery's ids by name. Without a worker, `consume` only relays."""
    shop.do(release, "plain:removed")
    with shop.working(release, "celery", RECEIVER_RETENTION="1s"):
        shop.wait_for("SELECT COUNT(*) FROM receiver_outbox", ((0,),))
    with shop.working(release, "celery"):
        ids = shop.do(release, *(f"{kind}:{kind}" for kind in (*WORKED, "limited", "limited")))
        shop.wait_until_only(3)  # two in the queue "later", and one that waits for its turn
        shop.wait_for("SELECT COUNT(*) FROM orbit_attempts WHERE error_code = 'CELERY_RATE_LIMITED'", ((1,),))
        shop.wait_for("SELECT COUNT(*) FROM orbit_deliveries WHERE state NOT IN ('ACKED', 'DISCARDED')", ((0,),))
        ids |= shop.do(release, "ping:release@shop")
    shop.do(release, *(f"{kind}:{kind} in Orbit" for kind in WAITING))
    with shop.running(release, "consume"):
        shop.wait_for("SELECT COUNT(*) FROM receiver_outbox WHERE state = 'waiting'", ((0,),))
    shop.do(release, *(f"{kind}:{kind} in the outbox" for kind in WAITING))
    return ids


@pytest.fixture(scope="module", params=["no framework", pytest.param("Django", marks=pytest.mark.long)])
def upgraded(request, release, mysql, tmp_path_factory):
    """The shop after today's migration, and what it had before."""
    shop = EmbeddedShop(release, mysql, tmp_path_factory.mktemp("embedded"), django=request.param == "Django")
    ids = leave_tasks(shop, release)
    left = SimpleNamespace(ids=ids, runs=shop.runs(), shown=shown(shop, release, ids), columns=columns(shop.database))
    left.states = {kind: states(shop, ids[kind]) for kind in WORKED}
    left.revision = shop.sql("SELECT version_num FROM orbit_alembic_version")
    left.rows = rows(shop.database, kept(left.columns))
    shop.migrate(TODAY)
    left.migrated_rows = rows(shop.database, kept(left.columns))
    left.shown_today = shown(shop, TODAY, ids)
    return shop, left


@pytest.fixture(scope="module")
def worked(upgraded):
    """Today's worker has run with the repaired code, and a person has retried the failed task and the review."""
    shop, left = upgraded
    with shop.working(TODAY, "celery,later,default", SHOP_REPAIRED="1"):
        for name in ("fails", "crashes"):
            shop.run(TODAY, "orbit", "task", "retry", left.ids[name])
        shop.wait_for("SELECT COUNT(*) FROM runs WHERE name IN ('fails', 'crashes')", ((2,),))
        shop.wait_until_only(NOT_DUE)
    return SimpleNamespace(runs=shop.runs())


@each_release
def test_the_release_has_stored_all_that_it_can(release, upgraded):
    _, left = upgraded
    assert left.revision == ((RELEASES[release.root.name].platform,),)
    assert left.states == WORKED
    assert left.runs == sorted([*RAN, "removed"])
    assert left.ids["release@shop"] == pong("release@shop")
    tables = ("receiver_bodies", "receiver_revocations", "receiver_control", "receiver_quarantine")
    assert [table for table in tables if not left.rows[table]] == []


@each_release
def test_the_migration_keeps_every_row(upgraded):
    _, left = upgraded
    assert left.migrated_rows == left.rows


@each_release
def test_celerys_ids_show_the_same_histories(upgraded):
    _, left = upgraded
    for old, new in zip(left.shown, left.shown_today, strict=True):
        assert {name: new.get(name) for name in old} == old
    assert "no such order" in json.dumps(left.shown[0])


@each_release
def test_what_waited_or_is_retried_runs_once_and_what_was_revoked_never(upgraded, worked):
    _, left = upgraded
    waited = [f"{kind} {place}" for kind in RUNNING for place in PLACES]
    assert worked.runs == sorted([*left.runs, *waited, "postponed", "chain, next", "fails", "crashes"])


@pytest.mark.long
@each_release
def test_retention_removes_the_releases_tasks_and_nothing_counts_as_lost(upgraded, worked):
    shop, left = upgraded
    with shop.working(TODAY, "celery", RECEIVER_RETENTION="1s,failed=30d", SHOP_REPAIRED="1"):
        shop.wait_for(REMOVABLE, ((0,),))
    assert states(shop, left.ids["plain"]) == []
    assert shop.sql("SELECT COUNT(*) FROM orbit_tasks WHERE state = 'WAITING'") == ((NOT_DUE,),)
    assert shop.runs() == worked.runs
    shop.run(TODAY, "receiver", "status")


@pytest.mark.parametrize("django", [False, pytest.param(True, marks=pytest.mark.long)], ids=["no framework", "Django"])
def test_workers_of_both_versions_share_the_database(release, mysql, tmp_path, django):
    shop = EmbeddedShop(release, mysql, tmp_path, django=django)
    senders, queues = {"release": release, "today": TODAY}, {"old": release, "new": TODAY}
    sent = [
        (kind, sender, queue) for kind in (*RUNNING, "revoked", "stamped") for sender in senders for queue in queues
    ]
    with shop.working(release, "celery,old"):
        shop.do(release, "plain:before")
        shop.wait_until_only(0)
        before = columns(shop.database)
        shop.migrate(TODAY)
        assert broken_columns(before, columns(shop.database)) == set()
        with shop.working(TODAY, "celery,new"):
            for sender, tree in senders.items():
                steps = [f"{kind}:{kind} {sender} {queue}:{queue}" for kind, by, queue in sent if by == sender]
                answers = shop.do(tree, *steps, "ping:release@shop", "ping:today@shop")
                for name in ("release@shop", "today@shop"):
                    assert answers[name] == pong(name)
            shop.wait_until_only(0)
        shop.do(TODAY, "large:after a rollback", "credit:body after a rollback")
        shop.wait_until_only(0)

    ran = [" ".join(one) for one in sent if one[0] in RUNNING]
    assert shop.runs() == sorted(["before", *ran, "after a rollback", "body after a rollback"])
    # Either worker can run a body, and a retry, which goes to the queue of both.
    versions = dict(shop.sql("SELECT name, version FROM runs"))
    for kind, sender, queue in sent:
        if kind in {"plain", "large"}:
            assert versions[f"{kind} {sender} {queue}"] == queues[queue].root.name
    for tree in senders.values():
        shop.run(tree, "receiver", "status")


@pytest.mark.long
@pytest.mark.parametrize("django", [False, True], ids=["no framework", "Django"])
def test_a_worker_whose_files_are_replaced_gets_todays_node_after_the_migration(release, mysql, tmp_path, django):
    shop = EmbeddedShop(release, mysql, tmp_path, django=django)
    files = Tree(tmp_path / "files")  # empty at first, so that the release is found
    files.root.mkdir()
    environ = shop.environ | {"PYTHONPATH": os.pathsep.join([str(release.root), str(PROGRAMS)])}
    launcher = ("-m", "django", "receiver") if django else ("-c", "from orbit.launch import receiver; receiver()")
    with files.start(environ, *launcher, "work", "--threads", forked=False, with_errors=True) as worker:
        shop.do(release, "plain:before")
        shop.wait_until_only(0)
        changed_copy(files.root)
        [node] = [
            pid for path in Path(f"/proc/{worker.pid}/task").glob("*/children") for pid in path.read_text().split()
        ]
        os.kill(int(node), signal.SIGKILL)
        assert any("the embedded node cannot start" in line for line in worker.stdout)

        shop.migrate(TODAY)
        for name, tree in (("release", release), ("today", TODAY)):
            shop.do(tree, *(f"{kind}:{kind} {name}" for kind in RUNNING))
        shop.wait_until_only(0)
    assert shop.runs() == sorted(["before", *(f"{kind} {name}" for kind in RUNNING for name in ("release", "today"))])
    assert shop.sql("SELECT DISTINCT version FROM runs") == ((release.root.name,),)
