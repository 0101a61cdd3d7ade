from django.db.models import F

from receiver.django import outbox
from tests.support.chaos.orders import second_tasks
from tests.support.django_site.shop.models import Booking, Order


def on_result(_transaction, event):
    order, _ = Order.objects.select_for_update().get_or_create(task_id=event.task_id)
    order.state = event.state
    order.results += 1
    order.save()
    Booking.objects.create(event_id=event.event_id, task=order)
    for task in second_tasks(event):
        outbox.submit(**task)


async def on_async_result(_transaction, event):
    """All results count in one row, so that calls wait for each other's locks."""
    await Order.objects.filter(task_id="all").aupdate(results=F("results") + 1)
    await Booking.objects.acreate(event_id=event.event_id, task_id="all")
