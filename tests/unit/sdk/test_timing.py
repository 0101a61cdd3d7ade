"""The check at the import must never refuse what a node accepts."""

import random
from datetime import datetime

from orbit.protocol.errors import InvalidValue
from orbit.sdk.timing import check_cron, doubt_about_zone
from orbit.server.decide import spelling
from orbit.server.decide.recurrence import Cron

TERMS = ["*", "*", "*", "?", "0", "1", "07", "12", "31", "59", "*/12", "1-5/2", "1 , 2", "L", "5L", "MON#2", "jan"]


def test_every_expression_that_a_node_accepts_passes():
    chance, accepted = random.Random(1), 0
    for text in ["@Daily", *(" ".join(chance.choices(TERMS, k=5)) for _ in range(2_000))]:
        try:
            Cron(spelling.cron(text), "UTC").after(datetime(2026, 1, 1))  # noqa: DTZ001
        except InvalidValue:
            continue
        check_cron(text)
        accepted += 1
    assert accepted > 50


def test_a_zone_passes_in_the_spellings_that_a_node_accepts():
    for zone in ("UTC", "utc", "europe/berlin", "America/New York"):
        assert spelling.zone(zone)
        assert doubt_about_zone(zone) is None
