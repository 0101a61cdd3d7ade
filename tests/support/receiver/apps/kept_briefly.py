"""The apps of this package, by their modules' names, for a worker whose retention cannot wait a day."""

from datetime import timedelta
from importlib import import_module

from receiver.core.config import retention

retention.SHORTEST_IF_SEPARATE = timedelta()

_APPS = {"jobs": "app", "receipt_jobs": "celery"}


def __getattr__(name):
    if name not in _APPS:
        raise AttributeError(name)
    return getattr(import_module(f"{__package__}.{name}"), _APPS[name])
