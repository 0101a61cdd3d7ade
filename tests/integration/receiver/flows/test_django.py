"""The option `after` in a Django project."""
# ruff: noqa: F811 - fixtures

import pytest

from tests.integration.receiver.django.test_tasks import SITE, dsn, manage, site  # noqa: F401

pytestmark = pytest.mark.older_mysql


@pytest.mark.long
async def test_the_sites_own_tests_pass(site):
    _, report = await manage("test", f"{SITE}.jobs.checks_of_after", variables=site)
    assert "Ran 3 tests" in report
