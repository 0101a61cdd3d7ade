"""A Django project with two views for Stripe's webhooks: one sends a slow task, and one only stores the body."""

import json
import os
import time
from typing import Any, Final

import celery
import django
import stripe
from django.db import models, transaction
from django.http import HttpRequest, HttpResponse
from django.urls import path

from bench.harness.project import OUR_BACKEND
from receiver import first_time, once

SECRET: Final = os.environ["BENCH_WEBHOOK_SECRET"]
HANDLER_S: Final = 1.0

django.setup()
app = celery.Celery("bench", backend=OUR_BACKEND)
app.conf.update(broker_transport="receiver.celery:Transport", worker_concurrency=8)


class Body(models.Model):  # type: ignore[misc]  # - Django ships no types
    """The row that each event ends as."""

    text = models.TextField()

    class Meta:
        app_label = "bench"
        db_table = "bodies"


def process(event: dict[str, Any]) -> None:
    """Wait as for another service, and store the event."""
    time.sleep(HANDLER_S)
    Body.objects.create(text=json.dumps(event))


process_task = app.task(name="process")(once(process))


def send_task(request: HttpRequest) -> HttpResponse:
    """Do what the view of examples/webhooks does."""
    event = _verified(request)
    with transaction.atomic():
        if first_time(source="stripe", key=event.id):
            process_task.apply_async([json.loads(request.body)], task_id=f"stripe:{event.id}")
    return HttpResponse()


def store_body(request: HttpRequest) -> HttpResponse:
    """Send one INSERT, which commits itself."""
    _verified(request)
    Body.objects.create(text=request.body.decode())
    return HttpResponse()


def _verified(request: HttpRequest) -> Any:
    return stripe.Webhook.construct_event(request.body, request.headers["Stripe-Signature"], SECRET)


urlpatterns = [path("task", send_task), path("store", store_body)]
