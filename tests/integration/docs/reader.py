"""A person who follows a page: each block of Python goes into its file, and each command is typed."""

import re
import subprocess
import sys
from pathlib import Path

from tests.support.processes.waiting import wait_until

START_S = 120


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
        return process

    def type(self, command):
        if command.startswith((". ", "export ")):
            self.exports.append(command)
        elif command.startswith("orbit dev"):
            self.serve(command, "Orbit is running")
        elif command.startswith(("uvicorn", "gunicorn")):
            self.serve(command, "http://127.0.0.1")
        elif re.search(r"receiver (-A \S+ )?work", command):
            self.serve(command, "working")
        elif command.endswith("orbit task list"):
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
