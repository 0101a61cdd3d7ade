"""Which successes of an App's tasks nobody waits for."""

from types import SimpleNamespace

import pytest

from orbit.protocol.limits import Limits
from orbit.sdk.usercode.results import text_of
from receiver import App
from receiver.app.gate import gate_of
from tests.support.wire.hand_backs import hand_back

TASK_ID = "7" * 32


@pytest.fixture
def app():
    made = App()
    made.task("work")(lambda: None)
    gate_of(made).has_blocked = lambda: False
    return made


def may_wait(app, result=None):
    return gate_of(app).may_wait(SimpleNamespace(task_id=TASK_ID, handler="work"), text_of(result, Limits()))


def function(tx, event): ...


@pytest.mark.parametrize("result", [None, {"n": 1}, hand_back("8" * 32, "v1 v1", "of another task")])
def test_a_result_that_is_only_stored_may_wait(app, result):
    assert may_wait(app, result)


@pytest.mark.parametrize(
    ("name", "state", "is_urgent"),
    [("work", "SUCCEEDED", True), ("work", None, True), ("work", "FAILED", False), ("*", None, False)],
)
def test_a_result_is_urgent_if_a_function_gets_it(app, name, state, is_urgent):
    """The function for "*" only gets the results of tasks that the App does not define."""
    app.on(name, state=state)(function)
    assert may_wait(app) != is_urgent


def test_a_payload_that_is_handed_back_is_urgent_because_its_task_has_not_run(app):
    assert not may_wait(app, hand_back(TASK_ID, "v1 v1", {"end": {}}))


def test_every_result_is_urgent_while_a_task_waits_for_others(app):
    gate_of(app).has_blocked = lambda: True
    assert not may_wait(app)


def test_every_result_is_urgent_if_its_handler_is_not_known():
    app = App()
    app.task("work")(lambda: None)
    assert not may_wait(app)
