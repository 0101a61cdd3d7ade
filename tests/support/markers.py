"""A plugin of pytest that checks what noxfile.py relies on: a file with a marked test names that marker in its text."""

from functools import cache

import pytest

pytest_plugins = ("tests.support.sizes",)  # it relies on this check too

SEARCHED = ("medium", "lowest", "older_mysql", "oceanbase", "django_site", "django_tasks", "mysqlclient")


@pytest.hookimpl(tryfirst=True)  # before `-m` deselects
def pytest_collection_modifyitems(items):
    text_of = cache(lambda path: path.read_text())
    for item in items:
        for marker in item.iter_markers():
            if marker.name in SEARCHED and f"mark.{marker.name}" not in text_of(item.path):
                raise pytest.UsageError(
                    f"{item.nodeid} gets the marker {marker.name} from another file, so nox would not find it. "
                    f"Write pytest.mark.{marker.name} in {item.path.name}."
                )
