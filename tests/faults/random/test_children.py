"""What `make chaos` checks of child processes can fail: on wrong histories, and with real processes that live on."""

import subprocess
import sys
from dataclasses import replace

import pytest

from tests.support.chaos import locks
from tests.support.chaos.checker import violations
from tests.support.chaos.history import Attempt, Call, Cause, Children, History, Hit, Snapshot
from tests.support.chaos.vices import LIMIT_S, VICES, vice_of
from tests.support.checkout import ROOT
from tests.support.processes.waiting import wait_until, wait_until_gone

WORKER, OTHER = 100, 200
INSTANCE = "of WORKER"
KEYS = [f"{kind}-{number}" for number in range(175) if number % 5 for kind in ("order", "ship")]
KEY_OF = {vice.act.__name__: key for key in KEYS if (vice := vice_of(key))}
CRASH = Cause("HANDLER_CRASHED", "SIGKILL")

linux = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")


def ran(key, said, outcome, *causes, process=1, alone=True):
    """A call and its attempt, from second 10 to 20."""
    attempt = Attempt(key, outcome, frozenset(causes), 10, 20, instance_id=INSTANCE)
    return Call(key, key, said, WORKER, process, alone), attempt


def history(*more, without=None, **children):
    """Each vice has struck once, in a child of its own."""
    struck = [
        ran(key, None, "UNKNOWN", cause, process=number)
        if (cause := vice_of(key).cause)
        else ran(key, "SUCCEEDED", "SUCCEEDED", Cause(None), process=number)
        for number, (name, key) in enumerate(KEY_OF.items(), 2)
        if name != without
    ]
    calls, attempts = zip(*struck, *more, strict=True)
    return History({}, [Snapshot(frozenset(), {}, {}, {})], calls=calls, children=Children(attempts, **children))


def hit(worker=WORKER, began_at=15, ended_at=16):
    return [Hit(frozenset({worker}), began_at, ended_at)]


LOST = ran("order-1", None, "LEASE_EXPIRED")
OWN = "attempts_end_with_their_own_cause"


def test_one_task_in_twenty_has_a_vice():
    assert 20 * sum(vice_of(key) is not None for key in KEYS) == len(KEYS)
    assert len(KEY_OF) == len(VICES)


@pytest.mark.parametrize(
    ("run", "violated"),
    [
        (history(), []),
        (history(LOST, hits=hit()), []),
        (history(LOST), [OWN]),
        (history(LOST, hits=hit(OTHER)), [OWN]),
        (history(LOST, hits=hit(began_at=1, ended_at=9)), [OWN]),
        (history(LOST, hits=hit(began_at=21, ended_at=22)), [OWN]),
        (replace(history(LOST), calls=history().calls), [OWN]),
        (history(ran("order-1", None, "UNKNOWN", CRASH), hits=hit()), [OWN]),
        (history(ran("order-1", "SUCCEEDED", "LEASE_EXPIRED", Cause(None))), [OWN]),
        (history(ran(KEY_OF["exits"], None, "UNKNOWN", CRASH), without="exits"), [OWN, "every_vice_has_struck"]),
        (
            history(ran(KEY_OF["resists"], None, "UNKNOWN", Cause("EXECUTION_DEADLINE")), without="resists"),
            [OWN, "every_vice_has_struck"],
        ),
        (history(without="leaks"), ["every_vice_has_struck"]),
        (
            history(ran("order-1", "SUCCEEDED", "SUCCEEDED", Cause(None), process=2 + list(KEY_OF).index("leaks"))),
            ["spoiled_children_get_no_task"],
        ),
        (
            history(ran("order-2", "SUCCEEDED", "SUCCEEDED", Cause(None), alone=False)),
            ["no_attempt_outlives_its_lease"],
        ),
        (history(survivors=["sleep (7) has survived worker 100"]), ["nobody_survives_its_worker"]),
    ],
)
def test_a_wrong_run_is_found_by_its_invariant_alone(run, violated):
    assert list(violations(run)) == violated


@pytest.mark.parametrize(("limit_s", "violated"), [(LIMIT_S, []), (60, [OWN])])
def test_only_the_short_limit_excuses_a_task_that_was_not_called(limit_s, violated):
    call, attempt = ran("order-1", None, "FAILED", Cause("HANDLER_NOT_CALLED"))
    run = replace(history((call, attempt._replace(limit_s=limit_s))), calls=history().calls)
    assert list(violations(run)) == violated


@pytest.mark.parametrize(
    ("instance_id", "killed_at", "violated"),
    [
        (INSTANCE, {WORKER: 29}, []),
        (INSTANCE, {WORKER: 41}, [OWN]),
        (INSTANCE, {OTHER: 29}, [OWN]),
        ("without any call", {OTHER: 29}, []),
        ("without any call", {WORKER: 29}, [OWN]),
    ],
)
def test_a_kill_only_excuses_a_later_attempt_of_the_killed_worker(instance_id, killed_at, violated):
    call, attempt = LOST
    late = attempt._replace(began_at=30, ended_at=40, instance_id=instance_id)
    run = replace(history((call, late), killed_at=killed_at), calls=history().calls)
    assert list(violations(run)) == violated


def test_an_attempt_runs_for_as_long_as_its_program_does(tmp_path):
    def is_alone():
        with locks.running(tmp_path, "key") as (_, alone):
            return alone

    with locks.running(tmp_path, "key") as (lock, _):
        program = subprocess.Popen(["cat"], stdin=subprocess.PIPE, pass_fds=[lock])
    with program:
        assert not is_alone()
    assert is_alone()


@linux
def test_a_program_that_outlives_its_worker_is_named_and_killed(tmp_path):
    worker = f"""
import pathlib, subprocess
from tests.support.chaos.locks import found_family
family = found_family(pathlib.Path({str(tmp_path)!r}))
print(subprocess.Popen(["sleep", "60"], pass_fds=[family], stdout=subprocess.DEVNULL).pid)
"""
    program = int(subprocess.check_output([sys.executable, "-c", worker], cwd=ROOT))
    families = locks.Families(tmp_path, survive_s=0)

    wait_until(families.look, "the end of the family")

    (survivor,) = families.survivors
    assert f"({program})" in survivor
    wait_until_gone(program)
