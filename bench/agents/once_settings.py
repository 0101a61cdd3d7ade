"""The settings of a Django project with an embedded Orbit and no other application."""

from bench.agents.flows_settings import DATABASES, SECRET_KEY

__all__ = ["DATABASES", "INSTALLED_APPS", "SECRET_KEY"]

INSTALLED_APPS = ["receiver.django", "receiver.django.embedded"]
