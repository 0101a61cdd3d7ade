"""The settings of a Django project whose results come from a separate Orbit."""

from bench.agents.flows_settings import DATABASES, SECRET_KEY

__all__ = ["DATABASES", "INSTALLED_APPS", "SECRET_KEY"]

INSTALLED_APPS = ["receiver.django"]
