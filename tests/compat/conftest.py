import functools
import json

import pytest

from orbit.sandbox import PLATFORM_PRIVILEGES
from tests.compat.releases import PROGRAMS, RELEASES, extract


@pytest.fixture(scope="session")
def tree_of(tmp_path_factory):
    """Returns the code of a release."""

    @functools.cache
    def tree_of(name):
        try:
            return extract(name, tmp_path_factory.mktemp(name, numbered=False))
        except LookupError as error:
            raise pytest.fail.Exception(str(error), pytrace=False) from None

    return tree_of


@pytest.fixture(scope="module", params=list(RELEASES))
def release(request, tree_of):
    return tree_of(request.param)


@pytest.fixture(scope="session")
def observe(mysql):
    """Returns what a program reports when it runs with a version's code in empty databases. Each runs only once."""

    @functools.cache
    def observe(tree, program, *arguments):
        environ = {
            name: mysql.create_account(mysql.create_database("compat"), PLATFORM_PRIVILEGES).render()
            for name in ("ORBIT_MYSQL_DSN", "ORBIT_RECEIVER_DSN")
        }
        return json.loads(tree.run(environ, PROGRAMS / program, *arguments))

    return observe
