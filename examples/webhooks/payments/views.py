# mypy: allow-untyped-decorators, allow-untyped-calls

import json

import stripe
from django.conf import settings
from django.db import transaction
from django.http import HttpRequest, HttpResponse, HttpResponseBadRequest
from django.views.decorators.csrf import csrf_exempt
from django.views.decorators.http import require_POST

from receiver import first_time

from .tasks import process_event


@csrf_exempt
@require_POST
def stripe_webhook(request: HttpRequest) -> HttpResponse:
    signature = request.headers.get("Stripe-Signature")
    try:
        event = stripe.Webhook.construct_event(request.body, signature, settings.STRIPE_WEBHOOK_SECRET)
    except (ValueError, stripe.SignatureVerificationError):
        return HttpResponseBadRequest("Invalid body or signature")

    # The key and the task commit together. After an error, Django answers 500, and Stripe sends the event again.
    with transaction.atomic():
        if first_time(source="stripe", key=event.id):
            # With the id SOURCE:KEY, a search for the event in the dashboard finds this task.
            process_event.apply_async([json.loads(request.body)], task_id=f"stripe:{event.id}")
    return HttpResponse()
