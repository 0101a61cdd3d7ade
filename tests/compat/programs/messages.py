"""A user's consumer with `first_time`, which 0.9.0 has added. It needs no Orbit.

`ORM DELIVERY...` delivers all messages in each of these ways, and prints what has become of them.
SHOP_HAS_WEBHOOKS adds those that need 0.10.0.
"""

import enum
import json
import os
import sys
from datetime import datetime, time, timedelta, timezone
from decimal import Decimal
from uuid import UUID

import django
from django.db.transaction import atomic
from django.utils.datastructures import MultiValueDict
from sqlalchemy import create_engine

from receiver import first_time

ORDER = UUID("0193a1f0-7c1e-7000-8000-000000000007")
NOON = datetime(2026, 12, 31, 12, 0, 0, 7, tzinfo=timezone(timedelta(hours=8)))


class Region(enum.Enum):
    EAST = "east"


KEYS = ["evt_1", "EVT_1", "evt_1 ", 7, ORDER, "字节".encode(), Region.EAST, ("价格", 7, ORDER), "🧾" * 512]
CONTENTS = {
    "bytes": b"\x00\xff",
    "empty": b"",
    "text": "结果",
    "json": {"text": "结果", "numbers": [7, 2**70, 0.1, True, None]},
    "collections": ((1, [2]), {3, "four"}, {5: "a number"}),
    "scalars": [b"\x00\xff", Decimal("9.90"), ORDER, Region.EAST],
    "times": [NOON, NOON.replace(tzinfo=None), NOON.date(), time(12, 30)],
}
if "SHOP_HAS_WEBHOOKS" in os.environ:
    KEYS += [("paid", NOON), ("paid", NOON.replace(tzinfo=None)), NOON.date()]
    CONTENTS["form"] = MultiValueDict({"item": ["tea", "茶"], "order": ["7"]})
# The source, key and content of each message.
MESSAGES = {
    "without content": [(source, key, None) for source in ("bank", "银行") for key in KEYS],
    "with content": [("bank", key, content) for key, content in CONTENTS.items()],
}

engine = create_engine(os.environ["SHOP_DSN"].replace("mysql://", "mysql+pymysql://"))


def deliver(orm, delivery, source, key, content):
    content = {"same": content, "changed": "other content", "bare": None}[delivery]
    try:
        with atomic() if orm == "django" else engine.begin() as connection:
            arguments = () if connection is None else (connection,)
            return "new" if first_time(*arguments, source=source, key=key, content=content) else "duplicate"
    except RuntimeError as error:
        if "other content" not in str(error):
            raise
        return "conflict"


def deliver_all(orm, delivery):
    return {
        group: sorted({deliver(orm, delivery, *message) for message in messages})
        for group, messages in MESSAGES.items()
    }


if __name__ == "__main__":
    orm, *deliveries = sys.argv[1:]
    if orm == "django":
        django.setup()
    print(json.dumps({delivery: deliver_all(orm, delivery) for delivery in deliveries}))
