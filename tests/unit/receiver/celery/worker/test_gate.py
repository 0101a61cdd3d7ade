"""Which successes of Celery's tasks nobody waits for."""

from types import SimpleNamespace

import pytest

from orbit.protocol.celery_names import LARGE_HANDLER, OTHER_QUEUE_HANDLER
from orbit.protocol.limits import Limits
from orbit.sdk.usercode.results import text_of
from receiver import App
from receiver.celery.messages.conversion import ANNOUNCE_HANDLER, LARGE_ANNOUNCE_HANDLER, PAYLOAD_VERSION
from receiver.celery.worker.gate import CeleryGate
from receiver.flows.outcome import BackendState, MemberReport, NewChord, OutboxStep, TaskOutcome, build_result

TASK_ID = "7" * 32
STATES = [BackendState("id", "SUCCESS", "1", 60)]
STEP = OutboxStep("key", "next", "{}", "0" * 64, 0)


@pytest.fixture
def gate():
    app = App()
    for name in ("with_function", OTHER_QUEUE_HANDLER, LARGE_HANDLER):
        app.on(name)(lambda tx, event: None)
    made = CeleryGate(app)
    made.has_blocked = lambda: True
    return made


def may_wait(gate, result=None, *, name="plain", handler=None, version=PAYLOAD_VERSION):
    task = SimpleNamespace(task_id=TASK_ID, handler=handler or name, payload_version=version, labels={"task": name})
    return gate.may_wait(task, text_of(result, Limits()))


@pytest.mark.parametrize("handler", [None, OTHER_QUEUE_HANDLER, LARGE_HANDLER])
def test_the_function_of_the_task_itself_decides_also_behind_a_shared_handler(gate, handler):
    assert may_wait(gate, handler=handler)
    assert not may_wait(gate, handler=handler, name="with_function")


def test_a_value_for_the_result_backend_may_wait(gate):
    assert may_wait(gate, build_result(TaskOutcome(states=STATES), TASK_ID, value=1))


@pytest.mark.parametrize(
    "follows",
    [
        {"steps": [STEP]},
        {"members": [MemberReport("chord", "id", True)]},
        {"chords": [NewChord("c", STEP)]},
        {"closed": ["c"]},
    ],
    ids=lambda follows: next(iter(follows)),
)
def test_an_end_from_which_more_follows_is_urgent(gate, follows):
    assert not may_wait(gate, build_result(TaskOutcome(states=STATES, **follows), TASK_ID))


@pytest.mark.parametrize("handler", [ANNOUNCE_HANDLER, LARGE_ANNOUNCE_HANDLER])
def test_an_announcement_or_a_part_of_an_end_is_urgent_if_it_brings_anything(gate, handler):
    assert not may_wait(gate, build_result(TaskOutcome(states=STATES), TASK_ID), handler=handler)
    assert may_wait(gate, handler=handler)


def test_after_only_makes_other_tasks_than_celerys_urgent(gate):
    assert not may_wait(gate, version="v1")


def test_every_result_is_urgent_if_its_handler_is_not_known():
    assert not may_wait(CeleryGate(App()))
