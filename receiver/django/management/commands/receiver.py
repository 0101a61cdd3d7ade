"""`manage.py receiver`: the command `receiver`, on the database of Django's settings.

The base class passes the arguments on to that program, which then takes over the process.
"""

from orbit import launch
from receiver.django.management.delegation import DelegatingCommand


class Command(DelegatingCommand):
    """Runs the command `receiver`."""

    help = "Write Orbit's task results into this project's database, each exactly once."
    name = "receiver"
    library_alternative = "receiver.Receiver"
    """`call_command` is refused, and its error message recommends this class instead."""
    launch = staticmethod(launch.receiver)
