"""`manage.py receiver`: the command `receiver`, on the database of Django's settings."""

from orbit import launch
from receiver.django.management.delegation import DelegatingCommand


class Command(DelegatingCommand):
    help = "Write Orbit's task results into this project's database, each exactly once."
    name = "receiver"
    library_alternative = "receiver.Receiver"
    launch = staticmethod(launch.receiver)
