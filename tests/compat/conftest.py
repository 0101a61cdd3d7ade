import fcntl
import functools
import json
import os

import pytest

from tests.compat.databases import database_for_embedded, new_database
from tests.compat.releases import NEWEST, PROGRAMS, RELEASES, Tree, extract


@pytest.fixture(scope="session")
def tree_of(tmp_path_factory):
    """Returns the code of a release. All processes of a run share it, so that it is compiled only once."""
    shared = tmp_path_factory.getbasetemp()
    if "PYTEST_XDIST_WORKER" in os.environ:
        shared = shared.parent

    @functools.cache
    def tree_of(name):
        with (shared / f"{name}.lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not (shared / name).exists():
                try:
                    extracted = extract(name, tmp_path_factory.mktemp("extracted"))
                except LookupError as error:
                    raise pytest.fail.Exception(str(error), pytrace=False) from None
                extracted.root.rename(shared / name)
        return Tree(shared / name)

    return tree_of


@pytest.fixture(scope="module", params=[NEWEST])
def release(request, tree_of):
    """The newest release. A test of stored data names the earlier ones too, with `for_data`."""
    return tree_of(request.param)


@pytest.fixture(scope="session")
def observe(mysql, remembered):
    """Returns what a program reports when it runs with a version's code in empty databases. Each runs only once."""

    def run(tree, program, *arguments):
        environ = {name: new_database(mysql).render() for name in ("ORBIT_MYSQL_DSN", "ORBIT_RECEIVER_DSN")}
        environ["SHOP_DSN"] = database_for_embedded(mysql).render()
        return json.loads(tree.run(environ, PROGRAMS / program, *arguments))

    @functools.cache
    def observe(tree, *command):
        if tree.root.name not in RELEASES:
            return run(tree, *command)
        key = remembered.key(PROGRAMS, tree.root.name, command)
        return remembered.get(key) or remembered.add(key, run(tree, *command))

    return observe
