"""A plugin of pytest for the markers by which noxfile.py selects tests.

It marks the core's tests, and checks that a file with another marked test names that marker in its text.
"""

from functools import cache

import pytest

pytest_plugins = ("tests.support.sizes",)  # it relies on this check too

SEARCHED = ("medium", "lowest", "older_mysql", "oceanbase", "django_site", "django_tasks", "mysqlclient")


def pytest_itemcollected(item):
    if "/receiver/core/" in item.nodeid.partition("::")[0] and not item.get_closest_marker("with_features"):
        item.add_marker("core_alone")


@pytest.hookimpl(tryfirst=True)  # before `-m` deselects
def pytest_collection_modifyitems(items):
    text_of = cache(lambda path: path.read_text())
    for item in items:
        # Long tests are not searched for in tests/compat, where releases.py marks some.
        searched = SEARCHED if item.nodeid.startswith("tests/compat/") else (*SEARCHED, "long")
        for marker in item.iter_markers():
            if marker.name in searched and f"mark.{marker.name}" not in text_of(item.path):
                raise pytest.UsageError(
                    f"{item.nodeid} gets the marker {marker.name} from another file, so nox would not find it. "
                    f"Write pytest.mark.{marker.name} in {item.path.name}."
                )
