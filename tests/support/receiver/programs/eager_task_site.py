"""A Django site whose views call an async task eagerly. It serves itself with uvicorn, and prints each answer.

The arguments are the path of a new SQLite database, and the site's middleware.
"""

import asyncio
import json
import os
import socket
import sys
from contextvars import ContextVar

import django
import httpx
import uvicorn
from asgiref.sync import sync_to_async
from celery import Celery, Task
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.db import connection, transaction
from django.http import JsonResponse
from django.urls import path
from django.utils import translation

settings.configure(
    ALLOWED_HOSTS=["127.0.0.1"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": sys.argv[1]}},
    INSTALLED_APPS=["django.contrib.contenttypes"],
    MIDDLEWARE=sys.argv[2:],
    ROOT_URLCONF=__name__,
)
django.setup()

from django.contrib.contenttypes.models import ContentType  # noqa: E402 - it needs the settings

celery = Celery()
celery.conf.update(broker_transport="receiver.celery:Transport", task_always_eager=True, task_eager_propagates=True)
LABEL = ContextVar("label")
loops = set()


class Checked(Task):
    def on_success(self, _value, _task_id, args, _kwargs):
        assert LABEL.get() == args[0], "a hook sees the task's context variables"


@celery.task(bind=True, base=Checked)
async def add_row(self, label):
    loops.add(asyncio.get_running_loop())
    LABEL.set(label)
    await ContentType.objects.acreate(app_label=label, model=self.request.id)
    return await ContentType.objects.filter(app_label=label).acount()


@celery.task
async def add_row_in_a_thread(label):
    return await sync_to_async(lambda: add_row.delay(label).result)()


def sync_view(_request):
    with transaction.atomic():
        ContentType.objects.create(app_label="sync", model="uncommitted")
        return JsonResponse([add_row.delay("sync").result, add_row_in_a_thread.delay("sync").result], safe=False)


async def async_view(_request):
    await ContentType.objects.acreate(app_label="async", model="committed")
    with translation.override("de"):
        counts = [add_row.delay("async").result, add_row_in_a_thread.delay("async").result]
        assert translation.get_language() == "de", "the view keeps its own state"
    assert await ContentType.objects.filter(app_label="async").acount() == counts[-1]
    return JsonResponse(counts, safe=False)


urlpatterns = [path("sync", sync_view), path("async", async_view)]


def sync_middleware(get_response):
    """It occupies the request's thread while an async view runs."""
    return lambda request: get_response(request)  # noqa: PLW0108 - Django sets attributes on it


def ask(port):
    """End the process in any case, because the server may hang."""
    try:
        with httpx.Client(base_url=f"http://127.0.0.1:{port}", timeout=30, trust_env=False) as client:
            answers = {view: client.get(view).json() for view in ("async", "sync")}
        print(json.dumps(answers | {"loops": len(loops)}), flush=True)
    except (httpx.HTTPError, ValueError) as error:
        print(json.dumps(repr(error)), flush=True)
    finally:
        os._exit(0)


async def serve():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        server = uvicorn.Server(uvicorn.Config(get_asgi_application(), lifespan="off", log_level="warning"))
        await asyncio.gather(asyncio.to_thread(ask, listener.getsockname()[1]), server.serve([listener]))


if __name__ == "__main__":
    with connection.schema_editor() as editor:
        editor.create_model(ContentType)
    asyncio.run(serve())
