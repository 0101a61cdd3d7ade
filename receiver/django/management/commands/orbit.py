"""`manage.py orbit`: the command `orbit`, for the Orbit of Django's settings."""

from orbit import launch
from receiver.django.management.handing_over import HandingOver


class Command(HandingOver):
    """Runs the command `orbit`."""

    help = "Show, cancel and repeat this project's tasks."
    name = "orbit"
    in_a_program = "orbit.sdk.OrbitClient"
    launch = staticmethod(launch.orbit)
