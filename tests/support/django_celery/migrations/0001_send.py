from django.conf import settings
from django.db import migrations

from tests.support.django_celery.tasks import note


def send(*_):
    if getattr(settings, "SENDS_IN_MIGRATION", False):
        note.delay("migration")


class Migration(migrations.Migration):
    operations = (migrations.RunPython(send),)
