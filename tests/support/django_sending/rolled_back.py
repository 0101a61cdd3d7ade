"""Sends tasks with and without `transactional=False` inside `atomic`, also from a coroutine, and rolls back."""

import os

import django
from asgiref.sync import async_to_sync
from django.db import transaction

os.environ["DJANGO_SETTINGS_MODULE"] = "tests.support.django_sending.settings"
django.setup()

from tests.support.django_sending.tasks import app, warm_up  # noqa: E402 - Django must be set up


@app.task(name="at_once", transactional=False)
def at_once():
    pass


def send():
    at_once.delay()
    warm_up.delay()


async def view():
    send()


with transaction.atomic():
    send()
    async_to_sync(view)()
    transaction.set_rollback(True)
