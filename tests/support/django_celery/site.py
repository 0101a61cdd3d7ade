"""The fixture `site`, and the class with which a test operates this site."""

from collections import Counter
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.support.database.copies import install_or_copy
from tests.support.receiver.fixtures.process import ReceiverProcess

PACKAGE = "tests.support.django_celery"


class Site:
    def __init__(self, dsn, folder):
        self.dsn, self.settings, self._calls = dsn, {}, folder / "calls"
        self._calls.touch()

    def process(self, *command, module="django"):
        variables = {
            "DJANGO_SETTINGS_MODULE": f"{PACKAGE}.settings",
            "SITE_DATABASE": self.dsn.render(),
            "SITE_CALLS": str(self._calls),
            "SITE_SETTINGS": repr(self.settings),
        }
        return ReceiverProcess(*command, variables=variables, module=module)

    async def manage(self, *command, code=0, module="django"):
        """Run a command, and return all that it has printed."""
        async with self.process(*command, module=module) as process:
            ended, out = await process.ended(within_s=120)
        said = "\n".join([out, *process.noise])
        assert ended == code, said
        return said

    async def install(self):
        """Make the tables as `migrate` does, for a test that is not about that command."""
        await install_site(self.dsn, self.settings.get("INSTALLED_APPS"))

    async def run(self, source, code=0):
        return await self.manage("shell", "-c", f"from {PACKAGE}.tasks import *\n{source}", code=code)

    def calls(self):
        return Counter(word for word in self._calls.read_text().split() if word != "go")

    def let_go(self):
        with self._calls.open("a") as calls:
            calls.write("go ")


async def install_site(dsn, apps=None):
    """Make the tables of the site's usual apps, or of these. No other setting applies, so all tests get the same."""

    async def migrate():
        with TemporaryDirectory() as folder:
            original = Site(dsn, Path(folder))
            original.settings = {} if apps is None else {"INSTALLED_APPS": apps}
            await original.manage("migrate")

    await install_or_copy(f"{PACKAGE} with {apps}", dsn, migrate)


@pytest.fixture
def site(mysql, tmp_path):
    database = mysql.create_database("site")
    yield Site(mysql.create_account(database, ["ALL PRIVILEGES"], for_tests=True), tmp_path)
    mysql.drop_database(database)
