"""Run one site: `python -m tests.support.plugins SITE FOLDER`, with an empty database in SITE_DATABASE.

Each line of stdin names a scenario, a way and the scenario's arguments in JSON. One line of stdout answers it.
"""

import json
import os
import sys
import traceback
from importlib import import_module
from pathlib import Path

from orbit.mysql.dsn import DSN
from tests.support.plugins import scenarios
from tests.support.plugins.plugin import PLUGINS, journal
from tests.support.plugins.ways import Plain, Receiver

answers, sys.stdout = sys.stdout, sys.stderr  # the receiver's log must not come between the answers
name, folder = sys.argv[1:]
os.chdir(folder)
dsn = DSN.parse(os.environ["SITE_DATABASE"], source="SITE_DATABASE")
site = import_module(f"tests.support.plugins.{'sqlalchemy' if name == 'sqlalchemy' else 'django'}_site")
journal.connect(dsn)
site.set_up(name, dsn, Path(folder))
ways = {"plain": Plain(site), "def": Receiver(site, dsn, "def"), "async": Receiver(site, dsn, "async")}

for line in sys.stdin:
    scenario, way, plugins, *arguments = json.loads(line)
    journal.clear()
    try:
        answer = {"seen": getattr(scenarios, scenario)(ways[way], *(PLUGINS[one] for one in plugins), *arguments)}
    except Exception:  # noqa: BLE001 - the test that has asked fails with it
        answer = {"error": traceback.format_exc()}
    print(json.dumps(answer), file=answers, flush=True)
