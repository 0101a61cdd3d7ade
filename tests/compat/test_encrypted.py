"""The last release without encryption meets encrypted tasks and their results, and leaves them to today's workers."""

import pytest

from tests.compat.releases import FIRST_EMBEDDED, TODAY
from tests.compat.test_flows import ALL_QUEUES, BACKEND, UNACKNOWLEDGED, do, shop, with_next  # noqa: F401 - a fixture
from tests.support.database.revealing import OLD_KEY

# ruff: noqa: F811 - the fixture

ENCRYPTED = {"RECEIVER_ENCRYPTION_KEYS": OLD_KEY, "RECEIVER_ENCRYPT_ALL": "1"}
KINDS = ("chain", "large", "routed", "fails", "retries", "credit", "after")

pytestmark = [pytest.mark.long, pytest.mark.parametrize("release", [FIRST_EMBEDDED], indirect=True)]


def test_encrypted_tasks_wait_beside_a_worker_of_the_release(release, shop):
    do(shop, "plain:readable")
    shop.environ |= ENCRYPTED
    do(shop, *(f"{kind}:{kind}" for kind in KINDS))
    with shop.working(release, ALL_QUEUES):
        shop.wait_for("SELECT COUNT(*) FROM orbit_tasks", ((1 + len(KINDS),),))
        shop.wait_for("SELECT COUNT(*) FROM receiver_inbox", ((1,),))
        assert "wait for a worker with the key" in shop.run(TODAY, "receiver", "status")
    assert shop.sql("SELECT SUM(attempt_count) FROM orbit_tasks") == ((1,),)

    with shop.working(TODAY, ALL_QUEUES, **BACKEND):
        shop.wait_until_only(0)
    assert shop.runs() == sorted(["readable", *with_next(KINDS)])


def test_the_release_does_not_take_an_encrypted_message_for_its_body(release, shop):
    """With our result backend, it refuses every result anyway."""
    shop.environ |= ENCRYPTED
    with shop.working(TODAY, ALL_QUEUES):
        shop.wait_for("SELECT COUNT(*) FROM orbit_subscriptions", ((1,),))
        ((subscription,),) = shop.sql("SELECT subscription_id FROM orbit_subscriptions")
        shop.run(TODAY, "orbit", "sub", "pause", subscription)
        do(shop, "credit:credit")
        shop.wait_for(UNACKNOWLEDGED, ((1,),))
    shop.run(TODAY, "orbit", "sub", "resume", subscription)
    with shop.working(release, ALL_QUEUES):
        shop.wait_for("SELECT COUNT(*) FROM receiver_quarantine WHERE detail LIKE 'NoRoute%'", ((1,),))
    with shop.working(TODAY, ALL_QUEUES):
        shop.wait_for("SELECT COUNT(*) FROM runs", ((2,),))
    assert shop.runs() == with_next(["credit"])
