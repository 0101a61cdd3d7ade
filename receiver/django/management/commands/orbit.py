"""`manage.py orbit`: the command `orbit`, for the Orbit of Django's settings."""

from orbit import launch
from receiver.django.management.delegation import DelegatingCommand


class Command(DelegatingCommand):
    help = "Show, cancel and repeat this project's tasks."
    name = "orbit"
    library_alternative = "orbit.sdk.OrbitClient"
    launch = staticmethod(launch.orbit)
