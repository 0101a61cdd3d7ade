"""An application with logging of its own, and handlers that fail. Its file and Sentry both write to APP_LOG."""

import json
import logging
import logging.config
import os
import sys
import time
from pathlib import Path

import sentry_sdk
import structlog
from sentry_sdk.integrations.logging import LoggingIntegration

from orbit.sdk import WorkerRunner

PRIVATE = "card 4711"
LOGGING = {
    "version": 1,  # without disable_existing_loggers, so that the loggers which exist are disabled
    "formatters": {"own": {"format": "own %(levelname)s %(name)s %(message)s"}},
    "handlers": {
        "console": {"class": "logging.StreamHandler", "formatter": "own"},
        "file": {"class": "logging.FileHandler", "filename": os.environ.get("APP_LOG"), "formatter": "own"},
    },
    "root": {"handlers": ["console", "file"], "level": "WARNING"},
}


def start_sentry():
    class ToFile(sentry_sdk.transport.Transport):
        def capture_envelope(self, envelope):
            if event := envelope.get_event():
                errors = [one["value"] for one in event.get("exception", {}).get("values", ())]
                with Path(os.environ["APP_LOG"]).open("a") as file:
                    file.write(f"sentry {json.dumps([event['logentry']['formatted'], errors])}\n")

    sentry_sdk.init(
        dsn="http://key@127.0.0.1:1/1",
        transport=ToFile,
        default_integrations=False,
        integrations=[LoggingIntegration(event_level=logging.WARNING)],
    )


match os.environ.get("APP_CONFIGURES"):
    case "basicConfig":
        handlers = [logging.StreamHandler(), logging.FileHandler(os.environ["APP_LOG"])]
        logging.basicConfig(handlers=handlers, format=LOGGING["formatters"]["own"]["format"])
    case "dictConfig":
        logging.config.dictConfig(LOGGING)
        start_sentry()
    case "sentry":
        start_sentry()
    case "structlog":
        structlog.configure(processors=[structlog.processors.KeyValueRenderer()])


def fails(_transaction, _event):
    logging.getLogger("shop").warning("about to fail")
    if structlog.is_configured():
        structlog.get_logger("shop").info("said by structlog")
    raise ValueError(PRIVATE)


def spins(_transaction, _event):
    """Never let another greenlet run."""
    os.write(sys.__stderr__.fileno(), b'{"message": "spinning"}\n')
    while time.monotonic():
        pass


runner = WorkerRunner()


@runner.handler("text.normalize", version="v1", payload_version="v1")
def work(_payload):
    time.sleep(0)
    raise ValueError(PRIVATE)
