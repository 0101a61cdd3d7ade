"""Which host a lane tries first, and when it gives up a connection that still works."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

import pytest

from orbit.mysql.connection.hosts import LOOK_S, TRUSTED_S, Hosts, PrimaryCheck

if TYPE_CHECKING:
    from collections.abc import Callable

A, B, C = ("a", 1), ("b", 2), ("c", 3)


@pytest.fixture
def hosts() -> Hosts:
    return Hosts((A, B, C))


def test_a_connection_stays_while_all_is_well(hosts: Hosts) -> None:
    assert hosts.order(0.0) == [0, 1, 2]
    assert hosts.found(0, 0)
    hosts.confirmed(0)
    assert hosts.generation == 0
    assert not hosts.outdated(0, now=3600.0)


def test_only_a_reader_asks_for_the_primary_and_only_now_and_then(hosts: Hosts) -> None:
    assert not hosts.needs_check(PrimaryCheck(), TRUSTED_S, writes=False)
    assert hosts.needs_check(PrimaryCheck(), TRUSTED_S + 0.1, writes=False)
    assert not hosts.needs_check(PrimaryCheck(), 3600.0, writes=True)


def test_all_follow_the_first_that_finds_another_primary(hosts: Hosts, caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.WARNING):
        assert hosts.found(1, 0)
    assert caplog.messages == ["the primary of the database is now b:2; before, it was a:1"]
    assert hosts.outdated(0, now=0.0)
    assert hosts.order(0.0) == [1, 2, 0]


@pytest.mark.parametrize("addresses", [(A,), (A, B, C)], ids=["one host, perhaps a proxy", "three hosts"])
@pytest.mark.parametrize("trouble", [Hosts.lost, Hosts.unanswered])
def test_after_trouble_the_next_connection_makes_all_others_outdated(
    addresses: tuple[tuple[str, int], ...], trouble: Callable[[Hosts, int], None]
) -> None:
    hosts = Hosts(addresses)
    trouble(hosts, 0)
    assert hosts.found(0, 0)
    assert hosts.generation == 1
    assert hosts.outdated(0, now=0.0)


def test_trouble_on_an_old_connection_says_nothing_about_the_new_primary(hosts: Hosts) -> None:
    hosts.found(1, 0)
    hosts.lost(0)
    hosts.unanswered(0)
    assert hosts.order(0.0) == [1, 2, 0]
    assert not hosts.outdated(1, now=0.0)


def test_in_doubt_one_lane_a_second_looks_elsewhere_first(hosts: Hosts) -> None:
    hosts.unanswered(0)
    assert hosts.outdated(0, now=5.0)
    assert hosts.order(5.0) == [1, 2, 0]
    assert hosts.order(5.0) == [0, 1, 2], "the others do not look as well"
    assert hosts.found(0, 0), "there is no other primary yet"
    assert not hosts.outdated(1, now=5.0)
    assert hosts.outdated(1, now=5.0 + LOOK_S)
    assert hosts.order(5.0 + LOOK_S) == [1, 2, 0]


def test_a_confirmed_change_ends_the_doubt(hosts: Hosts) -> None:
    hosts.unanswered(0)
    hosts.confirmed(0)
    assert hosts.order(0.0) == [0, 1, 2]


def test_who_connects_slowly_does_not_lead_all_back_to_the_old_primary(hosts: Hosts) -> None:
    generation = hosts.generation
    hosts.found(1, generation)
    assert not hosts.found(0, generation)
    assert hosts.order(0.0) == [1, 2, 0]
