"""Code that commits several times keeps each of SQLAlchemy-Continuum's versions, or is refused."""

import json
import os
import subprocess

from tests.support.checkout import ROOT


def test_no_version_is_lost(mysql):
    database = mysql.create_database("continuum")
    command = [os.environ["SITE_PYTHON"], "-m", "tests.support.plugins.joined_continuum"]
    variables = {"PATH": os.environ["PATH"], "SITE_DATABASE": database.admin.render()}
    try:
        done = subprocess.run(command, cwd=ROOT, env=variables, capture_output=True, text=True, check=False)
    finally:
        mysql.drop_database(database)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout.splitlines()[-1]) == {"own": 3, "default": "refused, with 0", "at once": 3}
