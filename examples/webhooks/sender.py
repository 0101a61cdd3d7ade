"""A local stand-in for Stripe. Its events only have the fields that the example reads."""

import json
from typing import Any

import httpx
import stripe

Event = dict[str, Any]


def payment(event_id: str, order: str, cents: int) -> Event:
    return _event(event_id, "payment_intent.succeeded", amount_received=cents, metadata={"order": order})


def refund(event_id: str, order: str, cents: int) -> Event:
    return _event(event_id, "refund.created", amount=cents, metadata={"order": order})


def _event(event_id: str, event_type: str, **fields: Any) -> Event:
    return {"id": event_id, "object": "event", "type": event_type, "data": {"object": fields}}


def deliver(url: str, event: Event, secret: str) -> httpx.Response:
    body = json.dumps(event)
    headers = {
        "Content-Type": "application/json",
        "Stripe-Signature": stripe.WebhookSignature.generate_signature_header(body, secret),
    }
    return httpx.post(url, content=body, headers=headers, timeout=30, trust_env=False)
