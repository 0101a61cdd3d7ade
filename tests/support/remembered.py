"""A plugin of pytest that remembers the peer's side of a comparison, such as what a release or Celery on Redis does.

An answer is kept in pytest's cache, and used again while its inputs, the libraries, Python and MySQL stay the same. It
is only kept if no test of its process has failed, so that a disturbed run does not fail the next one too.
`--cache-clear` and `make clean` forget all.
"""

import hashlib
import json
import sys
from importlib.metadata import distributions

import pytest


class Remembered:
    def __init__(self, cache, environment):
        self._cache, self._environment = cache, environment
        self._new = {}

    def key(self, folder, *inputs):
        """Return the key for what the programs in a folder observe with these inputs."""
        files = [(path.name, path.read_bytes()) for path in sorted(folder.rglob("*.py"))]
        return "remembered/" + hashlib.sha256(repr((self._environment, files, inputs)).encode()).hexdigest()

    def get(self, key):
        """Return the answer of an earlier run, or None."""
        return json.loads(self._cache.get(key, "null"))

    def add(self, key, answer):
        self._new[key] = json.dumps(answer)  # the cache itself could not write a lone surrogate
        return answer

    def save(self):
        for key, answer in self._new.items():
            self._cache.set(key, answer)


@pytest.fixture(scope="session")
def remembered(request, mysql):
    libraries = sorted({(library.name, library.version) for library in distributions()})
    yield (answers := Remembered(request.config.cache, (libraries, sys.version, mysql.version)))
    if not request.session.testsfailed:
        answers.save()
