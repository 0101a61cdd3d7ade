"""What a release has closed or reopened is the same after the upgrade."""

import pytest

from tests.compat.bookings import Bookings
from tests.compat.installation import Installation
from tests.compat.releases import (
    FIRST_WITH_CLOSING,
    FIRST_WITH_REOPENING,
    FIRST_WITH_REPORTS,
    PROGRAMS,
    TODAY,
    for_data,
    since,
)

each_release = pytest.mark.parametrize("release", for_data(FIRST_WITH_CLOSING), indirect=True)


def close(shop):
    """Leave a result from before the subscription, a stored one, one that waits at the closing, and a later one."""
    shop.arrive("earlier")
    shop.subscribe()
    if shop.tree.root.name in since(FIRST_WITH_REPORTS):
        shop.run("receiver", "dismiss", "--earlier")
    shop.arrive("stored")
    shop.consume_until(shop.rows, "the first row")
    shop.arrive("waiting")
    shop.run("orbit", "sub", "close", shop.subscription, "--yes")
    shop.arrive("later")


def give_up_earlier(shop, release):
    """The migration reports the result from before the subscription, which these releases have not recorded."""
    if release.root.name not in since(FIRST_WITH_REPORTS):
        assert "receiver replay --earlier" in TODAY.attempt(shop.environ, "receiver", "status")[1]
        shop.run("receiver", "dismiss", "--earlier")


@each_release
def test_the_key_of_what_a_release_has_closed_creates_a_new_subscription(release, mysql, tmp_path):
    with Installation(release, mysql, tmp_path) as site:
        closed = site.run(PROGRAMS / "closing.py").strip()
        site.upgrade()
        assert site.run(PROGRAMS / "closing.py").strip() != closed
        assert site.show("orbit", "sub", "show", closed)["closed"]


@each_release
@pytest.mark.parametrize("subscriber", ["release", pytest.param("today", marks=pytest.mark.long)])
def test_a_gap_that_a_release_has_left_is_reported_and_fetched(release, mysql, tmp_path, subscriber):
    with Bookings(release, mysql, tmp_path) as shop:
        close(shop)
        if subscriber == "release":
            shop.subscribe()
        shop.upgrade()
        if subscriber == "today":
            shop.arrive("upgraded")
            shop.subscribe()

        shop.run("receiver", "replay", "--missing")
        assert shop.rows() == {"stored": 1}
        assert "receiver replay --gap" in TODAY.attempt(shop.environ, "receiver", "status")[1]
        shop.run("receiver", "replay", "--gap")
        assert shop.rows() == dict.fromkeys(shop.tasks.keys() - {"earlier"}, 1)
        give_up_earlier(shop, release)
        shop.run("receiver", "status")


@pytest.mark.parametrize("release", [FIRST_WITH_REOPENING], indirect=True)
def test_a_gap_that_a_release_has_left_in_the_next_ones_tables_is_fetched(release, tree_of, mysql, tmp_path):
    """Its node went on after that migration, and did not fill the new columns."""
    with Bookings(release, mysql, tmp_path) as shop:
        tree_of(FIRST_WITH_REPORTS).run(shop.environ, "orbit-admin", "migrate")
        close(shop)
        shop.subscribe()
        shop.upgrade()

        shop.run("receiver", "replay", "--gap")
        assert shop.rows() == {"stored": 1, "waiting": 1, "later": 1}


@pytest.mark.long
@pytest.mark.parametrize("release", since(FIRST_WITH_REOPENING), indirect=True)
@pytest.mark.parametrize("ending", ["replay --gap", "dismiss"])
def test_a_gap_that_a_release_has_ended_stays_ended(release, mysql, tmp_path, ending):
    if ending == "dismiss" and release.root.name in since(FIRST_WITH_REPORTS):
        ending = "dismiss --gap"
    with Bookings(release, mysql, tmp_path) as shop:
        close(shop)
        shop.subscribe()
        shop.run("receiver", *ending.split())
        before = shop.rows()
        shop.upgrade()

        shop.arrive("upgraded")
        shop.consume_until(lambda: "upgraded" in shop.rows(), "the new result")
        shop.run("receiver", "replay", "--missing")
        assert shop.rows() == {**before, "upgraded": 1}
        give_up_earlier(shop, release)
        shop.run("receiver", "status")
