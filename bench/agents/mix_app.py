"""The App of `receiver work` with the tasks of the mix. Their results are only stored."""

from bench.harness.mix import KINDS
from receiver import App

app = App()
TASKS = {name: app.task(name)(function) for name, function in KINDS.items()}
