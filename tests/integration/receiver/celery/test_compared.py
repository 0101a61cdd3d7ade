"""The same application under `celery worker` with Redis, and under `receiver work` with either kind of Orbit.

`receiver work` has the same result backend as `celery worker`, or ours; `Systems` explains the names of the systems.

The scenarios are in `tests/support/celery_compared/scenarios/`. Each observes what its sender gets, and for every task
that it causes, the signals and hooks in their order, the state in the result backend, and the rows in MySQL. All of
that must agree, except for `DIFFERENCES`. The logs of all processes stay in pytest's temporary folder.

Only the scenarios and systems of the selected tests run, so `-k "revoke and embedded"` is much quicker than the file.
"""

from collections import defaultdict
from fnmatch import fnmatch
from unittest.mock import ANY

import pytest
from celery import VERSION

from tests.support.celery_compared.flows_with_redis import FLOWS
from tests.support.celery_compared.systems import RUN_S, Systems, running_redis
from tests.support.celery_compared.with_redis import REVOKED, WITH_REDIS

pytestmark = [pytest.mark.long, pytest.mark.timeout(2 * RUN_S)]  # a test can wait for all scenarios on two systems


def began(*args):
    """The first steps of a task with all hooks."""
    return [f"task_prerun {list(args)} {{}}", f"before_start {list(args)}", f"__call__ {args}"]


def succeeded(args, value):
    """The steps of a task without hooks."""
    return [f"task_prerun {args} {{}}", f"task_success {value!r}", "task_postrun SUCCESS"]


SECOND_DELIVERY = [
    "on_success second delivery",
    "task_success 'second delivery'",
    "after_return SUCCESS",
    "task_postrun SUCCESS",
]
DISCARDED = ["task_revoked terminated=False expired=False"]
REJECTED = ["task_prerun [True] {}", "task_postrun REJECTED"]
TERMINATED = "task_revoked terminated=True expired=False"
HANDLES_THE_SIGNAL = (
    ["task_prerun [] {}", "began", TERMINATED, "task_success None", "task_postrun SUCCESS"],
    ["task_prerun [] {}", "began", "task_success None", "task_postrun SUCCESS"],
)
LOST = "task_failure WorkerLostError"
TIMED_OUT = "task_failure TimeLimitExceeded"
HOOKS_OF_TIMEOUT = ["on_failure TimeLimitExceeded", "after_return FAILURE"]
ERRBACK = "errback of sleeps: TimeLimitExceeded"


def at_hard_limit(steps):
    """Since 5.7, Celery calls the hooks, and its worker reports the failure twice."""
    if VERSION < (5, 7):
        return [*steps, TIMED_OUT], [*steps, TIMED_OUT]
    return [*steps, TIMED_OUT, *HOOKS_OF_TIMEOUT, TIMED_OUT], [*steps, *HOOKS_OF_TIMEOUT, TIMED_OUT]


# For each scenario and observation: (with Redis, with the outbox). None also stands for a missing one.
DIFFERENCES = {
    # The outbox is a part of the sender's transaction.
    "django_delay_and_rollback": {
        "store('sent before a rollback',)": (succeeded(["sent before a rollback"], "sent before a rollback"), []),
        "state of store('sent before a rollback',)": ("SUCCESS", "PENDING"),
        "rows": (["later", "sent before a rollback"], ["later"]),
    },
    "django_get_inside_the_transaction": {"inside": ("awaited", "raises TimeoutError")},
    "django_revoke_and_rollback": {
        "looks revoked": (True, False),
        "got": (REVOKED, "reminder"),
        "store['reminder']": (DISCARDED, succeeded(["reminder"], "reminder")),
        "state of store['reminder']": ("REVOKED", "SUCCESS"),
        "rows": ([], ["reminder"]),
    },
    # Celery's workers keep a revocation only in their memory.
    "revoke_outlasts_a_restart": {
        "got": (2, REVOKED),
        "add(1, 1)": (succeeded([1, 1], 2), DISCARDED),
        "state of add(1, 1)": ("SUCCESS", "REVOKED"),
        "rows": (["1 + 1"], []),
    },
    # Celery announces a revocation when it sends the signal, although the task then succeeds.
    "revoke_with_a_signal_that_the_task_handles": {"cleans_up()": HANDLES_THE_SIGNAL},
    "revoke_with_the_signal_of_the_soft_limit": {"cleans_up()": HANDLES_THE_SIGNAL},
    # What the outbox refuses.
    "huge_message_above_16_mib": {
        "whole": (True, "raises InvalidRequest"),
        "mails()": ([ANY, ANY, "task_postrun SUCCESS"], []),
        "state of mails()": ("SUCCESS", "PENDING"),
    },
    "huge_header": {
        "got": (1, "raises InvalidRequest"),
        "echo[1]": (succeeded([1], 1), []),
        "state of echo[1]": ("SUCCESS", "PENDING"),
    },
    "first_protocol": {
        "got": (9, "raises NotOffered"),
        "add(1, 8)": (succeeded([1, 8], 9), []),
        "state of add(1, 8)": ("SUCCESS", "PENDING"),
        "rows": (["1 + 8"], []),
    },
    # No end leaves a task at PENDING.
    "refused_content_and_limits_in_the_settings": {"state of add(1, 1)": ("PENDING", "FAILURE")},
    "reject_and_requeue_without_acks_late": {
        "state": ("PENDING", "FAILURE"),
        "rejects_when_acknowledged(True,)": (REJECTED, [*REJECTED, "task_failure Reject"]),
        "state of rejects_when_acknowledged(True,)": ("PENDING", "FAILURE"),
    },
    # Logs.
    "options_of_celery_worker": {"warns of the unknown queue": (False, True)},
    "logs_are_whole": {"raw control code": (True, False), "bounded": (False, True)},
    # Delivery.
    "unknown_task": {"state of nobody.knows.it()": ("FAILURE", "PENDING")},
    # Such a sender takes the default queue for the task's own, so the route of the workers decides.
    "sender_without_the_tasks_and_routes": {"celery": ("main", "other")},
    "solo_pool": {"main thread": (True, False)},
    # A child that dies.
    "crash_with_acks_late": {
        "got": ("raises WorkerLostError", "second delivery"),
        "crashes_late('late',)": ([*began("late"), LOST], [*began("late"), *began("late"), *SECOND_DELIVERY]),
        "state of crashes_late('late',)": ("FAILURE", "SUCCESS"),
        "rows": (["ran"], ["ran", "ran"]),
    },
    "crash_with_retry_on_worker_lost": {
        "crashes_retried('retried',)": (
            [*began("retried"), "on_retry WorkerLostError", "task_retry in 1 s WorkerLostError"],
            [*began("retried"), *began("retried"), *SECOND_DELIVERY],
        ),
        "crashes_retried('retried',) retry 1": ([*began("retried"), *SECOND_DELIVERY], None),
    },
    # Time limits.
    "soft_time_limit_and_own_request_class": {
        "Request": (
            ["on_accepted", "on_timeout soft=True timeout=2", "on_failure SoftTimeLimitExceeded"],
            ["on_accepted", "on_failure SoftTimeLimitExceeded"],
        )
    },
    "hard_time_limit": {"sleeps()": at_hard_limit(began()), "rows": ([ERRBACK, ERRBACK], [ERRBACK])},
    # Celery leaves the block 0.1 s, which is enough for a row on some runs.
    "hard_time_limit_and_finally": {"sleeps(True,)": at_hard_limit(began(True)), "rows": (ANY, ["finally"])},
    "hard_time_limit_after_the_soft_one": {"stubborn()": at_hard_limit([*began(), "soft limit"])},
    "hard_time_limit_and_own_request_class": {
        "watched(60,)": (["task_prerun [60] {}", TIMED_OUT, TIMED_OUT], ["task_prerun [60] {}", TIMED_OUT])
    },
    "hard_time_limit_with_blocked_signals": {"deaf()": at_hard_limit(began())},
}

# What our result backend changes besides.
WITH_OUR_BACKEND = {
    # With Redis, the outer chord waits for ever. Celery's backends that poll fail it too.
    "flow_failure_in_an_inner_chord": {"outer": ("PENDING", "FAILURE")},
}


UNSTORABLE = {"unserializable()": ["task_prerun [] {}", "task_failure RuntimeError", "task_postrun FAILURE"]}
# What `exactly_once` changes. The manual has each.
WITH_THE_OPTION = {
    # The function runs in one transaction, which also has the tasks that it sends.
    "django_delay": {
        "atomic": True,
        "in_transaction()": ["task_prerun [] {}", "task_success True", "task_postrun SUCCESS"],
    },
    "django_task_rolls_back": {"rows": []},
    "task_sends_a_task_and_fails": {
        "rows": [],
        "add(1, 1)": [],
        "state of add(1, 1)": "PENDING",
        "child": "raises TimeoutError",
    },
    # `once` refuses the value before Celery gets it.
    "result_that_cannot_be_serialized": UNSTORABLE | {"got": "raises RuntimeError"},
    "flow_failure_of_a_value_that_cannot_be_serialized": UNSTORABLE,
}

# These take long, mostly to start a worker of their own, and no result backend has a part in what they show.
ABOUT_THE_WORKER = {
    *("signals_and_warm_shutdown", "probes_of_a_bootstep_and_of_the_heartbeat", "what_hooks_find_in_the_worker"),
    *("max_tasks_per_child", "options_of_celery_worker", "option_for_beat", "time_limit_as_text", "beat"),
    *("event_loop_made_at_import", "program_outlasts_the_recycling", "logs_are_whole", "message_count"),
    *("rate_limit_is_never_exceeded", "rate_limit_holds_no_slot", "revoke_a_line_of_tasks_with_a_rate_limit"),
    *("priorities", "queues_take_turns", "priorities_between_queues"),
    *(name for name in WITH_REDIS if "inspect_" in name),
}


def left_out_of(system):
    """The flows are about the result backend, so without ours, one system is enough for them."""
    if "backend" in system:
        return ABOUT_THE_WORKER
    return () if system == "separate" else FLOWS


# Patterns for the scenarios that the recommended system also runs in CI, and with the lowest dependencies.
IN_CI = (
    *("success", "exception", "hooks_of_*", "retry", "autoretries_run_out", "ignore", "reject", "request_fields"),
    *("typed_arguments", "countdown", "expired_when_sent", "queue_of_*", "revoke_a_reminder", "soft_time_limit_caught"),
    *("crash", "link*", "chain*", "group*", "chord*", "nested_canvas", "replace_*", "flow_chords_in_*"),
    *("flow_member_*", "flow_failure_before_*", "flow_links_in_a_replacement", "flow_id_of_a_member_used_again"),
)
WITH_LOWEST = ("hard_time_limit", "retry", "flow_chords_in_a_chain")


def marks_of(system, name):
    if system == "embedded_backend":
        if any(fnmatch(name, pattern) for pattern in IN_CI):
            yield pytest.mark.medium
        if name in WITH_LOWEST:
            yield pytest.mark.lowest


def cases(*systems):
    """Pair each system with its scenarios."""
    return [
        pytest.param(system, name, marks=list(marks_of(system, name)))
        for system in systems
        for name in WITH_REDIS
        if name not in left_out_of(system)
    ]


def reference_of(system):
    return system.removesuffix("_once") if system.endswith("_once") else "redis"


@pytest.fixture(scope="module")
def redis(tmp_path_factory):
    with running_redis(tmp_path_factory.mktemp("redis")) as url:
        yield url


@pytest.fixture(scope="module")
def chosen(request):
    """For each system, the scenarios of the selected tests, or None if one of these is about all."""
    tests = [item for item in request.session.items if item.path == request.path]
    names = defaultdict(set)
    for case in (test.callspec.params for test in tests if "name" in test.fixturenames):
        system = case.get("system", "redis")
        for one in (system, reference_of(system)):
            names[one].add(case["name"])
    return names if all("name" in test.fixturenames for test in tests) else names | {"redis": None}


@pytest.fixture(scope="module")
def separate_orbit(request, chosen):
    """A node and the DSN of its database, unless no selected test needs them."""
    if any(system.startswith("separate") for system in chosen):
        return request.getfixturevalue("node"), request.getfixturevalue("platform_dsn")
    return None, None


@pytest.fixture(scope="module")
def systems(tmp_path_factory, redis, mysql, separate_orbit, chosen, remembered):
    return Systems(tmp_path_factory.mktemp("compared"), mysql, redis, separate_orbit, chosen, remembered)


def steady(name, observation):
    """When Celery ends a child, that races with its parent, and with SIGKILL, to send `task_postrun`."""
    if not name.startswith(("hard_time_limit", "revoke_and_terminate")):
        return observation
    return {
        what: [step for step in seen if step != "task_postrun None"] if isinstance(seen, list) else seen
        for what, seen in observation.items()
    }


async def test_no_scenario_is_left_out(systems):
    named = {*DIFFERENCES, *WITH_OUR_BACKEND, *WITH_THE_OPTION, *ABOUT_THE_WORKER}
    assert (await systems.observed("redis")).keys() == WITH_REDIS.keys() >= named


@pytest.mark.parametrize("name", WITH_REDIS)
async def test_what_happens_with_redis(systems, name):
    theirs = (await systems.observed("redis"))[name]
    assert "broke" not in theirs, theirs["broke"]
    assert WITH_REDIS[name]
    assert {what: theirs[what] for what in WITH_REDIS[name]} == WITH_REDIS[name]


@pytest.mark.parametrize(
    ("system", "name"),
    cases("separate", "embedded", "separate_backend", "embedded_backend", "embedded_backend_encrypted"),
)
async def test_both_systems_agree(systems, system, name):
    theirs, ours = [steady(name, (await systems.observed(one))[name]) for one in (reference_of(system), system)]
    for one in (theirs, ours):
        assert "broke" not in one, one["broke"]

    declared = DIFFERENCES.get(name, {}) | (WITH_OUR_BACKEND.get(name, {}) if "backend" in system else {})
    assert {what: (theirs.get(what), ours.get(what)) for what in declared} == declared
    assert {what: ours[what] for what in ours.keys() - declared} == {
        what: theirs[what] for what in theirs.keys() - declared
    }


@pytest.mark.parametrize(("system", "name"), cases("separate_once", "separate_backend_once", "embedded_backend_once"))
async def test_exactly_once_changes_nothing_else(systems, system, name):
    without, with_it = [steady(name, (await systems.observed(one))[name]) for one in (reference_of(system), system)]
    assert with_it == without | WITH_THE_OPTION.get(name, {})
