"""Run by `manage.py shell`: a test's `apply_sync` and a program's `Receiver` each store one result."""

import asyncio
import os

from receiver import Receiver
from receiver.testing import apply_sync, make_event
from tests.support.django_site.shop.models import Booking
from tests.support.django_site.shop.results import on_async_result, on_result


async def receive():
    async with Receiver():
        while await Booking.objects.acount() < 3:
            await asyncio.sleep(0.05)


for handler in (on_result, on_async_result):
    assert apply_sync(handler, make_event(), dsn=os.environ["SITE_DATABASE"], name="tests") == "applied"
asyncio.run(receive())
