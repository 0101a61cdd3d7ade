import asyncio

from celery import Celery
from django_tasks import task

app = Celery("sending", broker_transport="receiver.celery:Transport")


@app.task(name="warm_up")
def warm_up():
    pass


@task
def index():
    pass


async def _from_coroutine():
    warm_up.delay()


SENDERS = {"delay": warm_up.delay, "enqueue": index.enqueue, "coroutine": lambda: asyncio.run(_from_coroutine())}
