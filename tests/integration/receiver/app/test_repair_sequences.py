"""Renames, restores, prunes and retention together leave each result in the user's table once, or say why not."""

import json
import subprocess
import sys

import pytest

from tests.support.checkout import ROOT
from tests.support.repairs import machine
from tests.support.repairs.scene import EARLIER, failing, scene

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def shared():
    with scene() as made:
        yield made


@pytest.fixture
def shop(shared):
    shared.reset()
    return shared


def handled(shop, number):
    keys = shop.results(number)
    assert shop.consume()
    return keys


def assert_repaired(shop, *keys):
    assert shop.run("replay --missing").exit_code == 0
    assert shop.consume()
    assert shop.rows() == dict.fromkeys(keys, 1)
    assert (shop.problems(), shop.run("verify --platform").exit_code) == ([], 0)


def test_a_name_that_is_changed_and_changed_back_raises_no_alarm(shop):
    first = handled(shop, 2)
    shop.rename("b")
    second = handled(shop, 3)
    shop.rename("a")
    problems = shop.problems()
    assert_repaired(shop, *first, *second)
    assert problems == []


def test_a_restore_from_before_a_new_name_doubles_nothing(shop):
    first, backup = handled(shop, 3), shop.ours.dump()
    shop.rename("b")
    second = handled(shop, 2)
    shop.ours.restore(backup)
    assert_repaired(shop, *first, *second)


def test_results_that_waited_at_a_new_name_come_back_after_a_restore(shop):
    first, waiting = handled(shop, 2), shop.results(3)
    shop.rename("b")
    backup, later = shop.ours.dump(), handled(shop, 1)
    shop.ours.restore(backup)
    assert_repaired(shop, *first, *waiting, *later)


def test_a_result_that_was_not_acknowledged_at_a_new_name_is_not_handled_again(shop):
    keys = handled(shop, 3)
    shop.lose_acknowledgements(2)
    shop.rename("b")
    assert_repaired(shop, *keys)
    assert shop.variables["ORBIT_SUBSCRIPTION_ID"] in shop.run("init --subscribe").stdout
    shop.ours.sql("DELETE FROM results")
    for name in "bc":  # a run covers the earlier names, and stays finished under a later one
        shop.rename(name)
        command = f"reprocess --run all --handler {shop.variables['RECEIVER_HANDLER']} --idempotent"
        assert shop.run(command).exit_code == 0
        assert shop.rows() == dict.fromkeys(keys, 1)


def test_a_refused_result_follows_the_name(shop):
    failing.update(keys := shop.results(1))
    shop.consume()
    shop.rename("b")
    failing.clear()
    shop.consume()
    shop.rename("a")
    assert_repaired(shop, *keys)


def test_the_cut_off_that_an_earlier_release_has_stored_keeps_its_effect(shop):
    keys, waiting = handled(shop, 2), shop.results(1)
    shop.rename("b")
    shop.orbit.sql("UPDATE subscriptions SET earlier_names = NULL")
    # That release had no such notes.
    shop.ours.sql("DELETE FROM receiver_state WHERE name IN ('configured_handler', 'outbox_senders')")
    shop.ours.sql(
        "UPDATE receiver_state SET consumer_name = 'b', name = 'pruned_until',"
        " value = DATE_FORMAT(UTC_TIMESTAMP(6), '%Y-%m-%dT%H:%i:%s.%fZ') WHERE name LIKE 'names:%'"
    )
    assert_repaired(shop, *keys, *waiting)


def test_another_subscription_cannot_take_an_earlier_name(shop, monkeypatch):
    handled(shop, 1)
    shop.rename("b")
    monkeypatch.setitem(shop.variables, "RECEIVER_NAME", "c")
    other = shop.run("init --subscribe").stdout.rpartition("=")[2].strip()
    monkeypatch.setitem(shop.variables, "ORBIT_SUBSCRIPTION_ID", other)
    shop.variables["RECEIVER_NAME"] = "a"
    assert (shop.consume(), shop.run("bind").exit_code) == (False, 1)


def test_results_from_before_the_subscription_come_back_too(shop):
    shop.reset(earlier=None)
    keys, backup = handled(shop, 1), shop.ours.dump()
    failing.add(EARLIER[0])
    assert shop.run("replay --earlier").stdout.startswith("applied=1 stale=0 refused=1 ")
    failing.clear()
    assert shop.run("quarantine retry --all").exit_code == 0
    assert shop.problems() == []
    shop.ours.restore(backup)
    assert "at least 2" in shop.problems()[0]
    assert_repaired(shop, *keys, *EARLIER)


def test_a_loss_that_is_older_than_the_retention_is_reported_until_it_is_dismissed(shop):
    kept = handled(shop, 2)
    backup = shop.ours.dump()
    handled(shop, 3)
    shop.retention()
    status = json.loads(shop.run("status --json").stdout)
    assert (status["problems"], "not_compared_until" in status) == ([], True)
    shop.ours.restore(backup)
    waiting = []
    for _ in range(2):
        (problem,), verified = shop.problems(), shop.run("verify --platform --json")
        assert "at least 3" in problem
        assert (verified.exit_code, json.loads(verified.stdout)["problem"]) == (1, "not_compared")
        assert "at least 3" in shop.run("doctor").stdout
        # Neither a repair nor later removals make it forget.
        shop.run("replay --missing")
        waiting += handled(shop, 1)
        assert (shop.waits_for_loss, shop.rows()) == (True, dict.fromkeys(kept, 1))
        shop.orbit.sql("DELETE FROM removed_deliveries")
        shop.retention()
    shop.run("dismiss")
    assert_repaired(shop, *kept, *waiting)


def test_orbit_remembers_a_bounded_number_of_removed_events(shop):
    shop.results(105)
    shop.orbit.sql("UPDATE deliveries SET state = 'ACKED', acked_at = created_at")
    last = shop.orbit.sql("SELECT event_id FROM deliveries ORDER BY acked_at DESC LIMIT 100")
    shop.retention()
    assert shop.orbit.sql("SELECT event_id FROM removed_deliveries ORDER BY acked_at DESC") == last


def test_a_pruned_result_that_a_restored_orbit_delivers_again_is_refused(shop):
    keys, backup = shop.results(2), shop.orbit.dump()
    shop.consume()
    shop.retention()
    shop.prune("--tasks")
    assert shop.ours.sql("SELECT 1 FROM receiver_inbox") == ()
    shop.orbit.restore(backup)
    shop.consume()
    assert shop.rows() == dict.fromkeys(keys, 1)
    assert "invalid" in shop.problems()[0]


def test_the_steps_after_a_restore_of_orbit_name_the_tasks_that_get_a_second_end(shop):
    task_id = shop.client.submit("test", 1, key="open").task_id
    backup = shop.orbit.dump()
    shop.client.cancel_task(task_id)
    shop.consume()
    shop.orbit.restore(backup)
    shop.orbit.sql(
        "UPDATE tasks SET version = version + 1000000 WHERE state NOT IN ('SUCCEEDED', 'FAILED', 'CANCELLED')"
    )
    ahead = json.loads(shop.run("verify --platform --json").stdout)
    assert (ahead["problem"], ahead["task_id"], ahead["key"]) == ("view_ahead", task_id, "open")
    shop.client.cancel_task(task_id)
    shop.consume()
    assert shop.rows() == {"open": 2}
    twice = json.loads(shop.run("verify --json").stdout)
    assert (twice["problem"], twice["task_id"]) == ("two_ends", task_id)
    assert shop.run("verify --platform --ignore two_ends").exit_code == 0


@pytest.mark.timeout(600)  # it takes about 100 s of CPU, and has only half a core beside other tests
def test_random_sequences():
    machine.run(seed=1, sequences=18)


def test_random_chains():
    # A Celery worker changes its process, so this gets one of its own.
    command = [sys.executable, "-m", "tests.support.repairs.chains", "1", "6"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
