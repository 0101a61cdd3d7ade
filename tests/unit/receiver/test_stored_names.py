"""A result backend stores a task's exception with the path of its class, or of the function that unpickles it."""

import pickle
import subprocess
import sys

import pytest


@pytest.mark.parametrize(
    ("module", "name"),
    [
        ("receiver.celery.sending.refused", "NotOffered"),
        ("receiver.handler.errors", "_restore"),
        ("receiver.handler.guard", "NotAllowed"),
        ("receiver.handler.guard", "Advice"),
        ("receiver.handler.origin", "NotDerivable"),
        ("receiver.handler.transaction", "OnlyAsync"),
    ],
)
def test_a_path_that_a_release_has_stored_is_still_read_and_written(module, name):
    stored = f"c{module}\n{name}\n".encode()
    assert pickle.dumps(pickle.loads(stored + b"."), protocol=0).startswith(stored)


@pytest.mark.medium
def test_a_process_that_has_imported_nothing_reads_such_a_path():
    program = "import pickle; print(pickle.loads(b'creceiver.handler.guard\\nNotAllowed\\n.').__name__)"
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "NotAllowed\n"
