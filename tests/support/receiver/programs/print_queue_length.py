"""Send a task with Django, and print the length of its queue: in the transaction, after it, and in an event loop."""

import asyncio

import django
from django.db import transaction

from tests.support.receiver.celery_apps.remote_control_jobs import app, mail


def count():
    with app.connection_for_write() as connection:
        return connection.default_channel.queue_declare("mail").message_count


async def count_in_loop():
    return count()


if __name__ == "__main__":
    django.setup()
    app.conf.worker_enable_remote_control = False
    with transaction.atomic():
        mail.delay()
        inside = count()
    print(inside, count(), asyncio.run(count_in_loop()))
