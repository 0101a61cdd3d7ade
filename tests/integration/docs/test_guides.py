"""The two guides, followed as printed: each block of Python goes into its file, and each command is run.

Only `pip install` is left out. The test of the README installs the wheel with the same extra.
"""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.contract.pages import Page
from tests.support.processes.waiting import wait_until

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

START_S = 120
WITHOUT_ORDER = {
    "django.md": "python manage.py shell -c 'from django.db import transaction; from shop.tasks import charge\n"
    'with transaction.atomic(): charge.submit(1, key="gone")\'',
    "sqlalchemy.md": "python -c 'from shop import Session, charge\n"
    'with Session.begin() as session: session.execute(charge.statement(1, key="gone"))\'',
}
"""Commands that submit a charge whose result finds no order."""


class Reader:
    """Types commands into one terminal after the other. A server keeps its terminal, so the next one is new."""

    def __init__(self, runs):
        self.runs = runs
        self.folder = runs.folder / "here"
        self.exports = []
        runs.environ["PATH"] = f"{Path(sys.executable).parent}:{runs.environ['PATH']}"

    def run(self, command):
        script = "\n".join([*self.exports, command])
        done = subprocess.run(
            ["bash", "-ec", script], cwd=self.folder, env=self.runs.environ, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, f"{command}\n{done.stdout}\n{done.stderr}"
        return done.stdout

    def serve(self, command, ready):
        process = self.runs.launch("bash", "-ec", "\n".join([*self.exports, f"exec env {command}"]))
        wait_until(lambda: process.poll() is not None or ready in self.runs.stderr(), command, deadline_s=START_S)
        assert process.poll() is None, self.runs.stderr()
        self.exports = []

    def type(self, command):
        if command.startswith((". ", "export ")):
            self.exports.append(command)
        elif command.startswith("orbit dev"):
            self.serve(command, "Orbit is running")
        elif "receiver work" in command:
            self.serve(command, "working")
        elif command == "orbit task list":
            wait_until(lambda: "NEEDS_REVIEW" in self.run(command), "the task in the list", deadline_s=START_S)
        elif not command.startswith("pip install"):
            self.run(command)

    def follow(self, section):
        for language, block in re.findall(r"^```(\w+)\n(.*?)^```$", section, re.DOTALL | re.MULTILINE):
            if language == "python":
                with (self.folder / block.splitlines()[0].removeprefix("# ")).open("a") as file:
                    file.write(block)
            else:
                for command in block.splitlines():
                    self.type(command)

    def sees(self, query, row):
        wait_until(lambda: row in self.run(f"orbit-sandbox sql '{query}'").splitlines(), row, deadline_s=START_S)


@pytest.mark.parametrize(("page", "table"), [("django.md", "shop_order"), ("sqlalchemy.md", "orders")])
def test_a_reader_gets_one_order_paid_and_repairs_another(runs, page, table):
    reader, orders = Reader(runs), f"SELECT * FROM {table}"
    success, failure, repair = re.split(r"## Test it|Here nothing was charged", Page(page).text)

    reader.follow(success)
    reader.sees(orders, "order-1\tPAID\t1999")

    reader.follow(failure)
    reader.sees(orders, "order-2\tNEEDS_REVIEW\t0")
    assert "the provider does not answer" in runs.stderr()

    reader.follow(repair)
    reader.sees("SELECT COUNT(*) FROM receiver_inbox", "3")
    reader.sees(orders, "order-2\tPAID\t500")
    assert reader.run("orbit task list --open") == ""

    reader.run(WITHOUT_ORDER[page])
    reader.sees("SELECT reason FROM receiver_quarantine", "handler_failed")
