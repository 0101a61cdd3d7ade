"""A message that `first_time` of one version has recorded is a duplicate for the other, which knows its content."""

import json

import pytest

from tests.compat.databases import new_database, query
from tests.compat.releases import FIRST_WITH_MESSAGES, FIRST_WITH_WEBHOOKS, PROGRAMS, TODAY, for_data, since

ALL_NEW = {"same": {"without content": ["new"], "with content": ["new"]}}
ALL_KNOWN = {
    "same": {"without content": ["duplicate"], "with content": ["duplicate"]},
    "changed": {"without content": ["duplicate"], "with content": ["conflict"]},
    "bare": {"without content": ["duplicate"], "with content": ["duplicate"]},
}

each_release = pytest.mark.parametrize("release", for_data(FIRST_WITH_MESSAGES), indirect=True)


class Consumer:
    """Runs programs/messages.py. Each method takes the version whose code it uses."""

    def __init__(self, database, orm, release):
        self.database, self._orm = database, orm
        self._environ = {"SHOP_DSN": database.render(), "PYTHONPATH": str(PROGRAMS)}
        if release.root.name in since(FIRST_WITH_WEBHOOKS):
            self._environ["SHOP_HAS_WEBHOOKS"] = "1"
        if orm == "django":
            self._environ["DJANGO_SETTINGS_MODULE"] = "messages_settings"
        else:
            self._environ["ORBIT_RECEIVER_DSN"] = database.render()

    def migrate(self, tree, command="migrate"):
        tree.run(self._environ, *(("-m", "django", "migrate") if self._orm == "django" else ("receiver", command)))

    def deliver(self, tree, *deliveries):
        return json.loads(tree.run(self._environ, PROGRAMS / "messages.py", self._orm, *deliveries))

    def prune(self, tree):
        launcher = ("-m", "django") if self._orm == "django" else ()
        tree.run(self._environ, *launcher, "receiver", "prune", "--messages", "--older-than", "35d")


@pytest.fixture(params=["sqlalchemy", pytest.param("django", marks=pytest.mark.long)])
def consumer(request, release, mysql):
    consumer = Consumer(new_database(mysql), request.param, release)
    consumer.migrate(release, "init")
    return consumer


@each_release
def test_today_knows_the_releases_messages(release, consumer):
    assert consumer.deliver(release, "same") == ALL_NEW
    consumer.migrate(TODAY)
    assert consumer.deliver(TODAY, *ALL_KNOWN) == ALL_KNOWN


@pytest.mark.long
def test_the_release_knows_todays_messages(release, consumer):
    """This happens in a rolling deploy, and after a rollback."""
    consumer.migrate(TODAY)
    assert consumer.deliver(TODAY, "same") == ALL_NEW
    assert consumer.deliver(release, *ALL_KNOWN) == ALL_KNOWN


@pytest.mark.long
@each_release
def test_today_prunes_only_the_releases_old_messages(release, consumer):
    consumer.deliver(release, "same")
    query(
        consumer.database,
        "UPDATE receiver_messages SET received_at = received_at - INTERVAL IF(content_sha256 IS NULL, 36, 34) DAY",
    )
    consumer.migrate(TODAY)
    consumer.prune(TODAY)
    assert consumer.deliver(TODAY, "same") == {"same": {"without content": ["new"], "with content": ["duplicate"]}}
