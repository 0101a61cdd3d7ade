"""Code that starts a program, and writes the environment which that gets into the file in SITE_REPORT."""

import os
import subprocess
from pathlib import Path

from receiver import App

app = App()


def report(*_):
    inherited = subprocess.check_output(["env"], text=True)
    extended = subprocess.check_output(["env"], text=True, env=os.environ | {"LANG": "C"})
    (draft := Path(f"{os.environ['SITE_REPORT']}.new")).write_text(inherited + extended)
    draft.replace(os.environ["SITE_REPORT"])


in_task = app.task("inherited.in_task")(lambda _: report())
in_handler = app.task("inherited.in_handler")(lambda _: None)
in_handler.on_success(lambda tx, event: report())
