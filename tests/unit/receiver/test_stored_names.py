"""A result backend stores a task's exception with the path of its class, or of the function that unpickles it."""

import pickle

import pytest


@pytest.mark.parametrize(
    ("module", "name"), [("receiver.celery.sending.refused", "NotOffered"), ("receiver.handler.errors", "_restore")]
)
def test_a_path_that_a_release_has_stored_is_still_read_and_written(module, name):
    stored = f"c{module}\n{name}\n".encode()
    assert pickle.dumps(pickle.loads(stored + b"."), protocol=0).startswith(stored)
