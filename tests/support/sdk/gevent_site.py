"""A Django site for gunicorn, with one page that calls Orbit and one that only uses the database."""

import os

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import connections
from django.http import JsonResponse
from django.urls import path

from orbit.sdk.sync import OrbitClient

settings.configure(
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["*"],
    DEBUG_PROPAGATE_EXCEPTIONS=True,  # gunicorn logs them
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
)
clients = [OrbitClient.from_environment(os.environ) for _ in range(2)]


def query(_request):
    # With --preload, Django would give all greenlets the same connection, and refuse that itself.
    with connections.create_connection("default").cursor() as cursor:
        cursor.execute("SELECT 1")
        return JsonResponse({"found": cursor.fetchone()[0]})


def submit(request, number):
    task = clients[number % 2].submit("nobody", {}, key=f"order-{number}")
    if "wait" in request.GET:
        task.wait()
    return query(request)


def close(request):
    for client in clients:
        client.close()
    return query(request)


urlpatterns = [path("query", query), path("submit/<int:number>", submit), path("close", close)]
application = get_wsgi_application()
