"""What an `exactly_once` body returns reaches everybody as it does without the option."""

import pickle
from asyncio import to_thread
from base64 import b64encode
from contextvars import Context
from datetime import UTC, datetime
from decimal import Decimal
from fractions import Fraction
from types import SimpleNamespace

import pytest
from celery import Celery, Task, chord
from kombu.exceptions import ContentDisallowed

from receiver.celery.messages import values
from receiver.celery.messages.conversion import build_announcement
from receiver.core.context.origin import ORIGIN, Origin
from receiver.outbox.records.inserts import DIGEST_LABEL
from receiver.testing import run_tasks

PAIRS = {7: (1, 2)}
RICH = [(Decimal("1.50"), datetime(2030, 1, 2, tzinfo=UTC), b"\xff"), {"tuple": [], "__type__": None}]
BOTH = ["json", "pickle"]
# How releases up to 0.14.0 have announced PAIRS. Such tasks can still be queued.
END = {"state": "SUCCEEDED", "type": "application/json", "encoding": "utf-8", "value": "eyI3IjogWzEsIDJdfQ=="}
PICKLED = {
    "type": "application/x-python-serialize",
    "encoding": "binary",
    "value": b64encode(pickle.dumps(PAIRS)).decode(),
}


@pytest.fixture
def observe(shop, monkeypatch):
    """Run a task with and without the option, and return for each who has got what."""
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", shop.dsn)

    async def run(value, settings, *, exactly_once):
        seen = []
        app = Celery("values", set_as_current=False, broker_transport="receiver.celery:Transport")
        app.conf.update(settings, result_backend="cache+memory://")

        class Telling(Task):
            def on_success(self, result, *_):
                seen.append(f"on_success {result!r}")

        @app.task(name="values.give", shared=False, base=Telling, exactly_once=exactly_once)
        def give():
            return value

        @app.task(name="values.take", shared=False, ignore_result=True)
        def take(got, who):
            seen.append(f"{who} {got!r}")

        try:
            first = await to_thread(give.apply_async, link=take.s("link"))
            await to_thread(give.s() | take.s("step"))
            if not give.ignore_result:
                await to_thread(chord([give.s()]), take.s("chord"))
            await run_tasks(app, dsn=shop.dsn, raise_errors=False)
            stored = None if give.ignore_result else first.result
            return sorted({*seen, f"backend {type(stored) if isinstance(stored, Exception) else stored!r}"})
        finally:
            app.conf.broker_transport = None  # so that no later message is taken for this app's

    async def both(value, settings):
        return [await run(value, settings, exactly_once=one) for one in (False, True)]

    return both


def settings(task, result, accept, **more):
    return {"task_serializer": task, "result_serializer": result, "accept_content": accept, **more}


@pytest.mark.parametrize(
    ("value", "given", "next_step"),
    [
        (PAIRS, settings("pickle", "json", BOTH), PAIRS),
        (PAIRS, settings("pickle", "json", ["pickle"], result_accept_content=["json"]), PAIRS),
        (PAIRS, settings("json", "json", ["json"]), {"7": [1, 2]}),
        (PAIRS, settings("json", "pickle", ["json"], result_accept_content=["pickle"]), {"7": [1, 2]}),
        (RICH, settings("json", "json", ["json"]), [list(RICH[0]), RICH[1]]),
    ],
)
async def test_everybody_gets_the_value_as_without_the_option(observe, value, given, next_step):
    without, with_it = await observe(value, given)
    assert {f"on_success {value!r}", f"step {next_step!r}", f"link {next_step!r}"} <= set(without)
    assert with_it == without


async def test_a_value_that_only_pickle_can_write_fails_the_task_because_no_receipt_can_have_it(observe):
    without, with_it = await observe(Fraction(1, 3), settings("pickle", "pickle", BOTH))
    assert "step Fraction(1, 3)" in without
    assert with_it == ["backend <class 'RuntimeError'>"]


@pytest.mark.filterwarnings("ignore:Exception raised outside body")
async def test_a_value_that_the_next_step_cannot_take_fails_the_task(observe):
    without, with_it = await observe({1, 2}, settings("json", "pickle", BOTH))
    assert "backend <class 'kombu.exceptions.EncodeError'>" in without
    assert with_it == without


def conf(**given):
    return SimpleNamespace(**{"result_serializer": "json"} | given)


def test_a_stored_end_keeps_its_types_without_pickle():
    tagged = b64encode(b'["dict", 7, ["tuple", 1, 2]]').decode()
    end = END | {"exact": {"type": "application/x-receiver-tagged-json", "encoding": "utf-8", "value": tagged}}
    assert values.decode_return_value(end, conf(accept_content=["json"])) == PAIRS


def test_a_worker_that_accepts_no_pickle_takes_the_other_form():
    end = END | {"exact": PICKLED}
    assert values.decode_return_value(end, conf(accept_content=BOTH)) == PAIRS
    assert values.decode_return_value(end, conf(accept_content=["json"])) == {"7": [1, 2]}


def test_a_pickle_is_only_read_if_a_setting_names_it():
    pickled = {"type": "application/x-python-serialize", "encoding": "binary", "value": b64encode(pickle.dumps(1))}
    assert values.decode_return_value(pickled, conf(result_serializer="pickle", accept_content=["json"])) == 1
    with pytest.raises(ContentDisallowed):
        values.decode_return_value(pickled, conf(accept_content=["json"]))


def test_a_replay_finds_the_digest_of_an_end_that_was_stored_without_exact():
    message = {
        "headers": {"task": "values.give", "id": "an-id"},
        "body": "[[], {}, {}]",
        "content-type": "application/json",
        "content-encoding": "utf-8",
        "properties": {"body_encoding": "utf-8", "delivery_info": {}},
        "queue": "celery",
    }

    def digest(end):
        ORIGIN.set(Origin("a reader", "an event"))
        return build_announcement(message, **end).options["labels"][DIGEST_LABEL]

    assert Context().run(digest, END | {"exact": PICKLED}) == Context().run(digest, END)
