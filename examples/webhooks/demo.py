"""Deliver events repeatedly and out of order, and repair the one that fails."""

# mypy: disable-error-code=import-not-found
# ruff: noqa: E402, S603

import argparse
import secrets
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import django

django.setup()

from celery.result import AsyncResult
from django.conf import settings
from django.contrib.auth.models import User
from django.contrib.staticfiles.handlers import StaticFilesHandler
from django.core.servers.basehttp import ThreadedWSGIServer, WSGIRequestHandler
from django.core.wsgi import get_wsgi_application
from django.db.models import Count, Sum
from payments.models import Order
from sender import deliver, payment, refund

MANAGE = (sys.executable, "manage.py")
COPIES = 3
TIMEOUT_S = 60
EVENTS = (
    refund("evt_2", "order-1", 500),  # overtakes its payment
    payment("evt_1", "order-1", 2000),
    payment("evt_3", "order-2", 700),  # this order is missing
)


@contextmanager
def web_server() -> Iterator[str]:
    """Run Django's development server on a free port, and yield its URL."""
    with ThreadedWSGIServer(("127.0.0.1", 0), WSGIRequestHandler) as server:
        server.set_app(StaticFilesHandler(get_wsgi_application()))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


@contextmanager
def worker() -> Iterator[None]:
    command = [*MANAGE, "receiver", "work", "--concurrency=2", "--log-level=warning"]
    with subprocess.Popen(command, stdout=sys.stderr) as process:
        try:
            yield
        finally:
            process.terminate()


def deliver_events(url: str) -> None:
    """Deliver the copies of each event at the same time."""
    with ThreadPoolExecutor(COPIES) as threads:
        for event in EVENTS:
            copies = [threads.submit(deliver, url, event, settings.STRIPE_WEBHOOK_SECRET) for _ in range(COPIES)]
            answers = ",".join(str(copy.result().status_code) for copy in copies)
            print(f"event={event['id']} type={event['type']} answers={answers}")


def wait_for(event_id: str, state: str) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    # An AsyncResult caches a failure, so each check takes a new one.
    while (found := AsyncResult(f"stripe:{event_id}").state) != state:
        if time.monotonic() > deadline:
            sys.exit(f"The task of {event_id} is {found} after {TIMEOUT_S} s, but should be {state}.")
        time.sleep(0.2)
    print(f"event={event_id} state={found}")


def repair() -> None:
    print("Adding order-2, and retrying the failed task.")
    Order.objects.create(reference="order-2")
    retry = ["orbit", "task", "retry", "--all", "--state=FAILED", "--handler=payments.tasks.process_event"]
    subprocess.run([*MANAGE, *retry], stdout=sys.stderr, check=True)
    wait_for("evt_3", "SUCCESS")


def print_orders() -> None:
    for order in Order.objects.annotate(count=Count("bookings"), cents=Sum("bookings__cents")).order_by("reference"):
        print(f"order={order} bookings={order.count} cents={order.cents}")


def wait_for_operator(url: str) -> None:
    password = secrets.token_hex(8)
    User.objects.create_superuser("admin", password=password)
    print(f"url={url}/admin/ user=admin password={password}")
    print("Add order-2 under Orders, then search Tasks for evt_3 and retry it. Ctrl-C ends the demo.", flush=True)
    with suppress(KeyboardInterrupt):
        threading.Event().wait()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--admin", action="store_true", help="keep running, and leave the repair to you")
    arguments = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the worker is stopped too

    Order.objects.create(reference="order-1")
    with web_server() as url, worker():
        deliver_events(f"{url}/webhooks/stripe/")
        wait_for("evt_1", "SUCCESS")
        wait_for("evt_2", "SUCCESS")
        wait_for("evt_3", "FAILURE")
        if arguments.admin:
            wait_for_operator(url)
        else:
            repair()
    print_orders()


if __name__ == "__main__":
    main()
