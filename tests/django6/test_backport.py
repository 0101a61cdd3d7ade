"""`django.tasks` beside its backport. `nox -s django6` runs this file, with Django 6 in SITE_PYTHON."""

import sys

from tests.integration.receiver.django.test_tasks import SITE, SiteProcess, dsn, manage, old_backport, site
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.process import receiver_variables

__all__ = ["dsn", "site"]  # fixtures


async def test_a_site_has_tasks_of_both_packages(site):
    _, report = await manage("test", f"{SITE}.jobs.both", variables=site)
    assert "Ran 3 tests" in report


async def test_an_old_backport_that_no_task_uses_does_no_harm(site, tmp_path):
    code = f"from {SITE}.jobs.work import echo; print(type(echo).__module__)"
    out, _ = await manage("shell", "-v0", "-c", code, variables=site | old_backport(tmp_path))
    assert out == "django.tasks.base\n"


async def test_a_task_that_the_backport_has_enqueued_with_django_5_runs(site, dsn, tmp_path, node, credentials):
    before = {"variables": site, "python": sys.executable}
    await manage("migrate", "--run-syncdb", **before)
    shell, echo = ("shell", "-v0", "-c"), f"from {SITE}.jobs.work import echo; "
    key, _ = await manage(*shell, echo + "print(echo.enqueue(1.5).id)", **before)
    variables = receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=dsn) | site
    read = echo + f"result = echo.get_result({key.strip()!r}); print(result.is_finished and result.return_value)"
    async with SiteProcess("receiver", "work", variables=variables):
        out, _ = await eventually(lambda: manage(*shell, read, variables=site), lambda told: told[0] != "False\n")
    assert out == "[[1.5], {}]\n"
