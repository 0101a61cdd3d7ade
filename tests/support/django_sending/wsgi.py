"""Sends a task while it loads, in the way that SITE_SENDER names, and another one in each request."""

import os

from django.core.wsgi import get_wsgi_application
from django.db import connection
from django.http import JsonResponse
from django.urls import path

os.environ["DJANGO_SETTINGS_MODULE"] = "tests.support.django_sending.settings"
application = get_wsgi_application()

from tests.support.django_sending.tasks import SENDERS  # noqa: E402 - Django must be set up

send = SENDERS[os.environ["SITE_SENDER"]]
send()


def customer(request, number):
    send()
    with connection.cursor() as cursor:
        cursor.execute("SELECT %s, CONNECTION_ID(), SLEEP(0.02)", [number])  # so that requests overlap
        answer, session, _ = cursor.fetchone()
    return JsonResponse({"customer": answer, "session": session, "process": os.getpid()})


urlpatterns = [path("<int:number>", customer)]
