import logging
import os
import signal
import threading
from pathlib import Path

from django.contrib import admin
from django.contrib.staticfiles.urls import staticfiles_urlpatterns
from django.http import HttpResponse, JsonResponse
from django.urls import include, path

from receiver.django.dashboard.admin import register

own = admin.AdminSite(name="own")
register(own)


def process(_):
    """What no request may change."""
    tasks = Path("/proc/self/task")
    return JsonResponse(
        {
            "environment": dict(os.environ),
            "signals": [repr(signal.getsignal(one)) for one in signal.valid_signals()],
            "logging": repr((logging.root.handlers, logging.root.level)),
            "threads": [
                one.name for one in threading.enumerate() if one.name.startswith(("asyncio", "mysql", "orbit"))
            ],
            "children": (tasks / str(os.getpid()) / "children").read_text(),
        }
    )


def break_pages(_):
    """Give the pages a bug, in a place whose callers have the password and the token."""
    from receiver.dashboard import connections

    connections.with_subscription = None
    return HttpResponse()


urlpatterns = [
    path("admin/", admin.site.urls),
    path("own/", own.urls),
    path("process", process),
    path("break", break_pages),
    path("favicon.ico", lambda _: HttpResponse()),
    *staticfiles_urlpatterns(),
]
if os.environ.get("SITE_THEME") == "grappelli":
    urlpatterns.append(path("grappelli/", include("grappelli.urls")))
