"""`manage.py receiver`: the command `receiver`, on the database of Django's settings."""

from orbit import launch
from receiver.django.management.handing_over import HandingOver


class Command(HandingOver):
    """Runs the command `receiver`."""

    help = "Write Orbit's task results into this project's database, each exactly once."
    name = "receiver"
    in_a_program = "receiver.Receiver"
    launch = staticmethod(launch.receiver)
