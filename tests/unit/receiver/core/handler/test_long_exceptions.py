"""An exception's text is cut before it is split into lines, each of which would take dozens of bytes."""

import tracemalloc

import pytest

from receiver.core.quarantine.failure import describe_failure
from tests.support.wire.events import an_event

TEXT = "first\n" + "x\n" * 1_000_000 + "last"


def with_note():
    error = ValueError()
    error.add_note(TEXT)
    return error


def with_earlier(link):
    error = LookupError()
    setattr(error, link, ValueError(TEXT))
    return error


ERRORS = {
    "message": lambda: ValueError(TEXT),
    "note": with_note,
    "cause": lambda: with_earlier("__cause__"),
    "context": lambda: with_earlier("__context__"),
    "member": lambda: ExceptionGroup("several", [ExceptionGroup("inner", [ValueError(TEXT)])]),
}


def measured(describe, *arguments):
    tracemalloc.start()
    try:
        return describe(*arguments), tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("place", ERRORS)
def test_a_handlers_failure_takes_little_memory(place):
    failure, peak_bytes = measured(describe_failure, an_event(1), ERRORS[place]())
    assert peak_bytes < 2 * len(TEXT)
    assert "first\n" in failure.traceback
    assert "last" in failure.traceback


@pytest.mark.with_features
def test_a_tasks_failure_takes_little_memory():
    from receiver.celery.failures import failure_details

    details, peak_bytes = measured(failure_details, ValueError(TEXT))
    assert peak_bytes < 2 * len(TEXT)
    assert details["message"] == TEXT[:1000]
