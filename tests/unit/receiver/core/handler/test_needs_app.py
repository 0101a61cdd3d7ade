"""A handler with Django's models, in a project that has not installed our app."""

import subprocess
import sys

LOAD = """
from django.conf import settings
from receiver.core.handler.call import load_handler

settings.configure()
load_handler("django.contrib.contenttypes.models:ContentType")
"""


def test_the_error_names_the_app():
    done = subprocess.run([sys.executable, "-c", LOAD], capture_output=True, text=True, check=False)
    error = done.stderr.splitlines()[-1]
    assert all(word in error for word in ("RECEIVER_HANDLER", "receiver.django", "AppRegistryNotReady"))
