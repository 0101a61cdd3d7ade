"""What the app for Django's admin says when something is missing."""

import subprocess
import sys

from tests.support.checkout import ROOT

ALONE = """
import sys, django.conf
sys.modules["jinja2"] = None
django.conf.settings.configure(INSTALLED_APPS=["receiver.django.dashboard"])
django.setup()
from django.core.management import execute_from_command_line
execute_from_command_line(["manage.py", "check"])
"""


def test_the_system_check_names_each_missing_app_and_the_extra():
    ended = subprocess.run([sys.executable, "-c", ALONE], cwd=ROOT, capture_output=True, text=True, check=False)
    assert ended.returncode == 1
    for missing in ('"django.contrib.admin"', '"receiver.django"', "result-inbox[web]"):
        assert missing in ended.stderr
