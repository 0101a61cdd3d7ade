"""Stored payloads of any form are read without an error, and without what their senders have hidden."""

import json

import msgspec
import pytest
from celery import Celery
from celery.exceptions import MaxRetriesExceededError

from orbit.protocol import celery
from orbit.protocol.http.celery import CeleryCall

TASK = "a" * 32


def call(**headers):
    return celery.call_in(json.dumps({"headers": headers}))


@pytest.mark.parametrize("text", ["", "1", '{"revoked": ["a"]}', '{"headers": [], "end": {"error": 1}}'])
def test_another_form_is_left_out(text):
    assert celery.call_in(text) == CeleryCall()
    assert celery.failure_in_result(TASK, text) is None
    assert celery.failure_in_announcement(TASK, text) is None


def test_a_retry_only_shows_the_arguments_of_its_first_call():
    retry = call(task="charge", argsrepr="secret", retries=1)
    assert celery.with_arguments_of(call(task="charge", argsrepr="***"), retry).argsrepr == "***"
    assert celery.with_arguments_of(retry, retry).argsrepr == "", "the first call was removed"


def test_celerys_own_tasks_do_not_show_the_calls_that_they_carry():
    assert call(task="celery.chord_unlock", argsrepr="charge('secret')").argsrepr == ""


def test_an_exception_is_bounded_and_keeps_its_last_frame():
    details = {"exception": "OSError", "message": "\ud800" * 50_000, "traceback": "frame\n" * 50_000 + "last"}
    failure = celery.failure_in_result(TASK, json.dumps(details))
    assert failure.traceback.endswith("last")
    assert len(msgspec.json.encode(failure)) < 25_000


def test_the_error_for_spent_retries_does_not_reveal_the_arguments():
    @Celery(set_as_current=False).task(bind=True, max_retries=0, shared=False)
    def charge(self, card):
        self.retry()

    charge.push_request(id="order-17", args=["secret"], kwargs={}, called_directly=False, delivery_info={})
    with pytest.raises(MaxRetriesExceededError, match="secret") as raised:
        charge.run("secret")
    details = {"exception": raised.typename, "message": str(raised.value), "traceback": raised.exconly()}
    assert "secret" not in repr(celery.failure_in_result(TASK, json.dumps(details)))
