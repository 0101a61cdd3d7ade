"""The same application under `celery worker` with Redis, and under `receiver work`.

The scenarios are in `tests/support/celery_compared/scenarios/`. Each observes what its sender gets, and for every task
that it causes, the signals and hooks in their order, the state in the result backend, and the rows in MySQL. All of
that must agree, except for `DIFFERENCES`. The logs of all processes stay in pytest's temporary folder.
"""

import asyncio
from unittest.mock import ANY

import pytest

from tests.support.celery_compared.systems import observe, running_redis
from tests.support.celery_compared.with_redis import WITH_REDIS

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]  # the first test waits for all scenarios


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
LOST = "task_failure WorkerLostError"
TIMED_OUT = "task_failure TimeLimitExceeded"
HOOKS_OF_TIMEOUT = ["on_failure TimeLimitExceeded", "after_return FAILURE"]
ERRBACK = "errback of sleeps: TimeLimitExceeded"


def at_hard_limit(steps):
    """Celery's worker reports the failure twice."""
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
    # What the outbox refuses.
    "huge_argument": {
        "got": (600_000, "raises InvalidRequest"),
        "length()": ([ANY, "task_success 600000", "task_postrun SUCCESS"], []),
        "state of length()": ("SUCCESS", "PENDING"),
    },
    "first_protocol": {
        "got": (9, "raises NotOffered"),
        "add(1, 8)": (succeeded([1, 8], 9), []),
        "state of add(1, 8)": ("SUCCESS", "PENDING"),
        "rows": (["1 + 8"], []),
    },
    "remote_control": {"ping": ([{"main@compared": {"ok": "pong"}}], "raises NotOffered")},
    "revoke": {
        "revoke": (None, "raises NotOffered"),
        "got": ("raises TaskRevokedError", 2),
        "add(1, 1)": (["task_revoked terminated=False expired=False"], succeeded([1, 1], 2)),
        "state of add(1, 1)": ("REVOKED", "SUCCESS"),
        "rows": ([], ["1 + 1"]),
    },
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


class Saying(str):
    """Equal to each text that contains it."""

    __hash__ = str.__hash__

    def __eq__(self, other):
        return self in other


# What `exactly_once` changes for the sender and in the rows. The manual has each.
WITH_THE_OPTION = {
    # A body is one transaction, and may not end its connection.
    "django_delay": {"atomic": True},
    "django_task_rolls_back": {"rows": []},
    "django_connection_is_renewed": {"broken": ["raises NotAllowed"] * 3},
    "task_sends_a_task_and_fails": {"broke": Saying("children[0]"), "rows": []},
    # A result has no children.
    "task_sends_a_task": {"children": []},
    "group_from_a_task": {"broke": Saying("children[0]")},
    # What is refused.
    "retry_with_new_arguments": {"got": "raises MaxRetriesExceededError", "rows": ["2 first"]},
    "huge_result": {"broke": Saying("string indices")},  # its outcome is the text of an exception
    # If the body has shared its transaction, it is tried alone, and this task only rejects once.
    "reject": {"got": ANY},
}


@pytest.fixture(scope="module")
def redis(tmp_path_factory):
    with running_redis(tmp_path_factory.mktemp("redis")) as url:
        yield url


@pytest.fixture(scope="module")
async def observed(tmp_path_factory, redis, mysql, node, platform_dsn):
    """The observations with Redis, with the outbox, and with `exactly_once` too, each by scenario."""
    folder = tmp_path_factory.mktemp("compared")

    async def on(system, databases, orbit=None, **more):
        async with asyncio.TaskGroup() as group:
            plain, django = (
                group.create_task(
                    observe(folder / f"{system}-{name}", mysql, f"{redis}/{number}", name == "django", orbit, **more)
                )
                for name, number in zip(("plain", "django"), databases, strict=True)
            )
        return plain.result() | django.result()

    orbit = node, platform_dsn
    return (
        await on("redis", (0, 1)),
        await on("outbox", (2, 3), orbit),
        await on("once", (4, 5), orbit, COMPARED_ONCE="1"),
    )


def steady(name, observation):
    """At a hard limit, Celery's child races with its parent, and with SIGKILL, to send `task_postrun`."""
    if not name.startswith("hard_time_limit"):
        return observation
    return {
        what: [step for step in seen if step != "task_postrun None"] if isinstance(seen, list) else seen
        for what, seen in observation.items()
    }


def test_no_scenario_is_left_out(observed):
    assert observed[0].keys() == observed[1].keys() == observed[2].keys() == WITH_REDIS.keys() >= DIFFERENCES.keys()


@pytest.mark.parametrize("name", WITH_REDIS)
def test_both_systems_agree(observed, name):
    theirs, ours = (steady(name, one[name]) for one in observed[:2])
    for one in (theirs, ours):
        assert "broke" not in one, one["broke"]
    assert WITH_REDIS[name]
    assert {what: theirs[what] for what in WITH_REDIS[name]} == WITH_REDIS[name]

    declared = DIFFERENCES.get(name, {})
    assert {what: (theirs.get(what), ours.get(what)) for what in declared} == declared
    assert {what: ours[what] for what in ours.keys() - declared} == {
        what: theirs[what] for what in theirs.keys() - declared
    }


@pytest.mark.parametrize("name", WITH_REDIS)
def test_exactly_once_changes_nothing_else(observed, name):
    """These tasks write through a connection of their own, so a body that is rolled back and repeated repeats a row."""
    without, with_it = (one[name] | {"rows": sorted(set(one[name]["rows"]))} for one in observed[1:])
    expected = {what: without.get(what) for what in with_it}
    assert with_it == expected | WITH_THE_OPTION.get(name, {})
