"""What an App accepts and refuses before anything runs."""

import gc
import inspect
from dataclasses import dataclass

import pytest

from orbit.sdk import InvalidConfiguration, InvalidRequest, WorkerRunner
from receiver import App, Router


@dataclass
class Charge:
    cents: int


def charge(order: Charge) -> int:
    """Charge a card."""
    return order.cents


def test_a_task_is_still_its_function_and_an_app_is_a_router_and_a_runner():
    app = App()
    task = app.task("shop.charge")(charge)
    assert (task(Charge(5)), task(order=Charge(6)), task.__doc__) == (5, 6, "Charge a card.")
    assert inspect.signature(task) == inspect.signature(charge)
    assert isinstance(app, Router)
    assert isinstance(app, WorkerRunner)


@pytest.mark.parametrize(("payload", "field"), [({"cent": 1}, "cents"), (Charge("1"), r"\$\.cents"), (None, "null")])
def test_a_payload_that_the_worker_would_refuse_raises_at_the_call(payload, field):
    with pytest.raises(InvalidRequest, match=f"shop.charge.*{field}"):
        App().task("shop.charge")(charge).statement(payload, key="k")


@pytest.mark.parametrize(
    ("name", "options", "error", "said"),
    [
        (charge, {}, TypeError, "name"),
        ("no name", {}, InvalidConfiguration, "handler"),
        ("a", {"max_attempt": 3}, TypeError, "max_attempt"),
        ("a", {"priority": 10}, InvalidRequest, "priority"),
        ("a", {"zone": "UTC"}, InvalidConfiguration, "cron or every_s"),
        ("a", {"cron": "* * * * *", "every_s": 5}, InvalidConfiguration, "cron or every_s"),
        ("a", {"every_s": 5}, InvalidConfiguration, "payload="),
        ("a", {"every_s": 5, "payload": Charge(1), "queue_id": "1" * 32}, InvalidConfiguration, "queue_id"),
        ("a" * 65, {"every_s": 5, "payload": Charge(1)}, InvalidConfiguration, "64"),
    ],
)
def test_a_wrong_definition_fails_at_the_import_and_leaves_nothing(name, options, error, said):
    app = App()
    with pytest.raises(error, match=said):
        app.task(name, **options)(charge)
    assert (app.tasks, app.handlers) == ([], {})


def test_a_schedule_can_be_switched_off_by_a_setting():
    assert App().task("a", cron=None, zone="UTC")(charge).schedule is None


def test_a_name_and_a_state_have_only_one_function():
    app = App()
    task = app.task("a")(charge)
    with pytest.raises(InvalidConfiguration, match="already"):
        app.task("a")(charge)
    app.task("a", version="v2")(charge)
    task.on_success(lambda tx, event: None)
    with pytest.raises(ValueError, match="already"):
        task.on_success(lambda tx, event, result: None)


def test_more_tasks_than_a_worker_can_name_are_refused_at_the_import():
    app = App()
    for number in range(1000):
        app.task(f"task-{number}")(charge)
    with pytest.raises(InvalidConfiguration, match=r"one-more.*1000"):
        app.task("one-more")(charge)


def test_submit_without_django_says_what_to_call():
    with pytest.raises(TypeError, match="statement"):
        App().task("a")(charge).submit(Charge(1), key="k")


def test_a_statement_that_is_dropped_is_reported_at_the_callers_line():
    task = App().task("a")(charge)
    with pytest.warns(RuntimeWarning, match="never executed") as caught:  # noqa: PT031
        task.statement(Charge(1), key="k")
        gc.collect()
    assert caught[0].filename == __file__
