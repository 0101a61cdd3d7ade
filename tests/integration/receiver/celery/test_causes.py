"""The line in the cause of a failure, if the application and its base class are installed packages."""

import json
import sysconfig

import pytest

from tests.support.receiver.fixtures.celery_site import make_site, site  # noqa: F401 - fixtures

# ruff: noqa: F811 - fixtures

LIBRARY = """
import functools, celery

class Base(celery.Task):
    def __call__(self, *args):
        return super().__call__(*args)

class Template(Base):
    def run(self, text):
        return self.work(text)

def decorated(function):
    return functools.wraps(function)(lambda text: function(text))
"""
TASKS = """import json
def parse(text):
    json.loads(text)

class Parser(Template):
    name = "parser"
    def work(self, text):
        json.loads(text)
"""


def installed(name, source, **names):
    exec(compile(source, f"{sysconfig.get_path('purelib')}/{name}", "exec"), names)
    return names


@pytest.mark.parametrize(
    "form", ["function", *(pytest.param(form, marks=pytest.mark.long) for form in ("retried", "map", "class"))]
)
async def test_it_is_the_tasks_own(site, form):
    library = installed("library/base.py", LIBRARY, __name__="library.base")
    tasks = installed("shop/tasks.py", TASKS, __name__="shop.tasks", Template=library["Template"])
    options = {"autoretry_for": [ValueError], "max_retries": 1, "default_retry_delay": 0} if form == "retried" else {}
    if form == "class":
        task, line = site.app.register_task(tasks["Parser"]), "shop/tasks.py:8"
    else:
        task, line = site.task(library["decorated"](tasks["parse"]), base=library["Base"], **options), "shop/tasks.py:3"
    await site.ended(task.map(["{"]) if form == "map" else task.s("{"))
    assert {json.loads(event.result)["line"] for event in site.events if event.error_code} == {line}
