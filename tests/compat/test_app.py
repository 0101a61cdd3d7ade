"""An App does today what it did with the newest release, and today's code takes over what each release has stored."""

import json
import os
import shutil
import sys
from types import SimpleNamespace

import pytest

from orbit.sandbox.mysql.cache import CACHE_VARIABLE, cache_root
from tests.compat.databases import query
from tests.compat.installation import Installation
from tests.compat.releases import FIRST_WITH_APP, FIRST_WITH_CELERY, NEWEST, PROGRAMS, TODAY, for_data

SHOP = PROGRAMS / "shop_app.py"
RESULTS = "CREATE TABLE results (task_key VARCHAR(128), result VARCHAR(128))"
FINISHED = ("kept", "lost")
ORDERS = (*FINISHED, "in-orbit", "in-outbox")
OUTBOX = "SELECT operation_key, request, request_sha256, state, task_id, created_at FROM receiver_outbox ORDER BY 1"

each_release = pytest.mark.parametrize("release", for_data(FIRST_WITH_APP), indirect=True)


def prepare(shop):
    shop.run("receiver", "init", "--subscribe")
    query(shop.inbox, RESULTS)


def results_of(*orders):
    return sorted(row for key in orders for row in ((key, "5"), (f"receipt-{key}", f"{key} in attempt 1")))


def results(shop):
    return sorted(query(shop.inbox, "SELECT * FROM results"))


@pytest.fixture(scope="module", params=[pytest.param(NEWEST, marks=pytest.mark.long), "today"])
def version(request, tree_of):
    """The release shows that the programs only rely on what was released."""
    return TODAY if request.param == "today" else tree_of(request.param)


def test_what_programs_do_with_an_app(version, mysql, tmp_path):
    with Installation(version, mysql, tmp_path) as shop:
        prepare(shop)
        uses = json.loads(shop.run(PROGRAMS / "app_uses.py"))
        assert len(uses) == 12
        assert [name for name, succeeded in uses.items() if not succeeded] == []


def test_the_commands_run_a_subclass_of_app_and_its_schedule(version, mysql, tmp_path):
    with Installation(version, mysql, tmp_path) as shop:
        prepare(shop)
        assert shop.run(SHOP, "5:first", "6:first") == "placed refused\n"
        output = shop.run_until(2, "results", "receiver", "work", "shop_app:app", "--concurrency=3")
        assert output == "the shop opens with 3\n"

        shop.run("orbit", "schedule", "run", "shop.report")
        shop.environ["RECEIVER_HANDLER"] = "shop_app:app"
        with version.start(shop.environ, "orbit", "worker", "shop_app:app") as worker:
            shop.run_until(3, "results", "receiver", "consume")
            assert worker.stdout.readline() == "the shop opens with 2\n"
        assert worker.returncode == 0
        assert results(shop) == [*results_of("first"), ("report", "7")]


@pytest.fixture(scope="module")
def upgraded(release, mysql, tmp_path_factory):
    """The release leaves orders in each stage. Today's code places them all again, and then works."""
    seen = SimpleNamespace()
    with Installation(release, mysql, tmp_path_factory.mktemp("app")) as shop:
        shop.environ["RECEIVER_HANDLER"] = "shop_app:app"
        prepare(shop)
        shop.run(SHOP, *(f"5:{key}" for key in FINISHED))
        shop.run_until(4, "results", "receiver", "work")
        shop.run(SHOP, "5:in-orbit")
        shop.run_until(5, "receiver_outbox WHERE state = 'submitted'", "receiver", "consume")
        shop.run(SHOP, "5:in-outbox")
        assert query(shop.platform, "SELECT operation_key FROM tasks WHERE state = 'WAITING'") == (("in-orbit",),)
        assert query(shop.inbox, "SELECT operation_key FROM receiver_outbox WHERE state = 'waiting'") == (
            ("in-outbox",),
        )
        seen.outbox = query(shop.inbox, OUTBOX)
        seen.schedule = shop.show("orbit", "schedule", "show", "shop.report", "--show-payload")

        shop.upgrade()
        shop.run("receiver", "migrate")
        seen.again = shop.run(SHOP, *(f"{cents}:{key}" for cents in (5, 6) for key in ORDERS)).split()
        seen.outbox_afterwards = query(shop.inbox, OUTBOX)
        shop.run_until(8, "results", "receiver", "work")
        yield shop, seen


def assert_each_order_has_run_once(shop):
    assert results(shop) == results_of(*ORDERS)
    in_orbit = query(shop.platform, "SELECT operation_key, task_id, 'submitted' FROM tasks")
    assert sorted(key for key, *_ in in_orbit) == [key for key, _ in results_of(*ORDERS)]
    assert sorted(query(shop.inbox, "SELECT operation_key, task_id, state FROM receiver_outbox")) == sorted(in_orbit)


@each_release
def test_a_released_row_is_the_same_task_if_its_key_is_submitted_again(upgraded):
    _, seen = upgraded
    assert seen.again == ["placed"] * len(ORDERS) + ["refused"] * len(ORDERS)
    assert seen.outbox_afterwards == seen.outbox


@each_release
def test_tasks_that_waited_in_the_outbox_and_in_orbit_run_once(upgraded):
    assert_each_order_has_run_once(upgraded[0])


@each_release
def test_declaring_the_released_schedule_again_changes_nothing(upgraded):
    shop, seen = upgraded
    today = shop.show("orbit", "schedule", "show", "shop.report", "--show-payload")
    assert {name: today.get(name) for name in seen.schedule} == seen.schedule


@each_release
def test_a_replay_leads_to_the_chained_task_of_the_release(upgraded):
    """The outbox must recognise one of the two tasks. It has lost the other, as after a restore, so Orbit must."""
    shop, _ = upgraded
    for key in FINISHED:
        [(task,)] = query(shop.platform, f"SELECT task_id FROM tasks WHERE operation_key = '{key}'")
        view = f"receiver_task_views WHERE task_id = '{task}'"
        query(shop.inbox, f"DELETE FROM receiver_inbox WHERE event_id = (SELECT last_event_id FROM {view})")
        query(shop.inbox, f"DELETE FROM {view}")
        query(shop.inbox, f"DELETE FROM results WHERE task_key = '{key}'")
    query(shop.inbox, "DELETE FROM receiver_outbox WHERE operation_key = 'receipt-lost'")

    assert "applied=2" in shop.run("receiver", "replay", "--all").split()
    shop.run_until(8, "receiver_outbox WHERE state <> 'waiting'", "receiver", "consume")
    assert_each_order_has_run_once(shop)


@pytest.mark.parametrize("name", for_data(FIRST_WITH_CELERY))
def test_a_result_that_the_release_had_no_function_for_is_stored(name, tree_of, mysql, tmp_path):
    with Installation(tree_of(name), mysql, tmp_path) as shop:
        shop.environ["RECEIVER_HANDLER"] = "shop_app:app"
        prepare(shop)
        shop.run(SHOP, "5:first")
        shop.environ["RECEIVER_HANDLER"] = "shop:without_charges"
        with shop.tree.start(shop.environ, "orbit", "worker", "shop_app:app"):
            shop.run_until(1, "receiver_quarantine WHERE detail LIKE 'NoRoute%'", "receiver", "consume")

        shop.upgrade()
        shop.environ["RECEIVER_HANDLER"] = "shop_app:app"
        shop.run("receiver", "migrate")
        shop.run_until(2, "results", "receiver", "work")
        assert results(shop) == results_of("first")


@pytest.mark.long
@each_release
def test_orbit_dev_opens_the_folder_of_the_release(release, tmp_path):
    shutil.copy(SHOP, tmp_path)
    environ = {CACHE_VARIABLE: str(cache_root(os.environ))}

    def dev(tree, key):
        command = ("dev", "--data=data", f"--app={SHOP.name}", "--", sys.executable, PROGRAMS / "visit.py", key)
        output = tree.run(environ, "orbit", *command, folder=tmp_path)
        kept = {line for name in ("env", "credentials.json") for line in (tmp_path / "data" / name).read_text().split()}
        return json.loads(output), kept

    (first, kept), (second, still_kept) = dev(release, "old"), dev(TODAY, "new")
    assert kept <= still_kept
    assert [tuple(row) for row in second["results"]] == results_of("old", "new")
    assert second["old"] == first["old"]
