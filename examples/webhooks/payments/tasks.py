# mypy: allow-untyped-decorators

from typing import Any

from celery import shared_task

from receiver import once

from .models import Booking, Order


@shared_task
@once  # a crash or a retry cannot book the event twice
def process_event(event: dict[str, Any]) -> None:
    stripe_object = event["data"]["object"]
    match event["type"]:
        case "payment_intent.succeeded":
            cents = stripe_object["amount_received"]
        case "refund.created":
            cents = -stripe_object["amount"]
        case _:
            return

    # An unknown order fails the task, which an operator can then retry.
    order = Order.objects.get(reference=stripe_object["metadata"]["order"])
    Booking.objects.create(order=order, event_id=event["id"], cents=cents)
