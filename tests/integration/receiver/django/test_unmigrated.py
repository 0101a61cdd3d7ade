"""A Django site whose tests turn migrations off."""

import pytest

from tests.integration.receiver.django.test_site import SiteProcess, dsn, site  # noqa: F401 - fixtures

SITE = "tests.support.django_unmigrated"


@pytest.mark.long
@pytest.mark.parametrize("way", ["MIGRATION_MODULES", "MIGRATE"])
async def test_the_test_database_has_all_tables(site, way):  # noqa: F811
    command = ("test", f"{SITE}.checks", f"--settings={SITE}.settings")
    async with SiteProcess(*command, variables=site | {"SITE_TURNS_OFF": way}) as process:
        code, out = await process.ended(within_s=120)
    said = "\n".join([out, *process.noise])
    assert (code, "Ran 2 tests" in said) == (0, True), said
