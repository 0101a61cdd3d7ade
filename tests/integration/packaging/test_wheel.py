"""The wheel holds everything that runs, each extra brings what its programs import, and the trial works with it."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from configparser import ConfigParser
from dataclasses import dataclass
from email.parser import HeaderParser
from importlib import metadata
from pathlib import Path
from typing import TYPE_CHECKING
from zipfile import ZipFile

import httpx
import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.support.checkout import ROOT
from tests.support.contract.pages import Page
from tests.support.page_login import PASSWORD
from tests.support.processes.sandbox_shell import shell_of
from tests.support.processes.waiting import wait_until
from tests.support.wheel import build_wheel

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from tests.support.processes.sandbox_runs import Runs

pytestmark = pytest.mark.long

DRIVERS = {"aiomysql", "pymysql", "sqlalchemy"}

# Runs a function of the wheel where only the libraries named in the first argument are installed.
ONLY = """
import importlib.abc, importlib.metadata, json, sys
hidden, where, program = json.loads(sys.argv[1]), *sys.argv[2:4]

class Hidden(importlib.abc.MetaPathFinder):
    def find_spec(self, name, path=None, target=None):
        if name.partition(".")[0] in hidden:
            raise ModuleNotFoundError(f"No module named {name!r}", name=name)
        return None

sys.meta_path.insert(0, Hidden())
sys.argv = [program, *sys.argv[4:]]
importlib.metadata.EntryPoint(program, where, "console_scripts").load()()
"""


def applying(said: Iterable[str], extra: str) -> list[Requirement]:
    """The requirements that hold on this machine with this extra."""
    return [one for one in map(Requirement, said) if one.marker is None or one.marker.evaluate({"extra": extra})]


@dataclass(frozen=True)
class Wheel:
    """The project's wheel, built from this checkout."""

    path: Path

    @property
    def names(self) -> set[str]:
        with ZipFile(self.path) as wheel:
            return set(wheel.namelist())

    def read(self, name: str) -> str:
        with ZipFile(self.path) as wheel:
            (found,) = (one for one in wheel.namelist() if one == name or one.endswith(f".dist-info/{name}"))
            return wheel.read(found).decode()

    def requirements(self, extra: str = "") -> list[Requirement]:
        """What pip installs besides, for the package alone or with an extra."""
        said = HeaderParser().parsestr(self.read("METADATA")).get_all("Requires-Dist", [])
        return applying(said, extra)

    def run(self, code: str, *arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [sys.executable, "-c", code, *arguments],
            cwd=self.path.parent,
            env={"PATH": os.environ["PATH"], "PYTHONPATH": str(self.path), **variables},
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )

    def start(
        self, program: str, *arguments: str, extra: str = "", **variables: str
    ) -> subprocess.CompletedProcess[str]:
        """Run a console script as if the package had been installed with this extra."""
        scripts = ConfigParser()
        scripts.read_string(self.read("entry_points.txt"))
        hidden = json.dumps(sorted(not_installed(self, extra)))
        return self.run(ONLY, hidden, scripts["console_scripts"][program], program, *arguments, **variables)


def distributions(wheel: Wheel, requirements: Iterable[Requirement]) -> set[str]:
    """Every distribution that these requirements bring, with what those bring."""
    found: set[tuple[str, str]] = set()
    todo = [(one, extra) for one in requirements for extra in ("", *one.extras)]
    while todo:
        requirement, extra = todo.pop()
        name = canonicalize_name(requirement.name)
        if (name, extra) in found:
            continue
        found.add((name, extra))
        if name == "result-inbox":
            more = wheel.requirements(extra)
        else:
            try:
                said = metadata.requires(name) or []
            except metadata.PackageNotFoundError:  # for another platform
                continue
            more = applying(said, extra)
        todo += [(one, extra) for one in more for extra in ("", *one.extras)]
    return {name for name, _ in found}


def not_installed(wheel: Wheel, extra: str) -> Collection[str]:
    """The modules of this environment that an installation with the extra would not have."""
    brought = distributions(wheel, wheel.requirements(extra)) | {"result-inbox"}
    return {
        module
        for module, of in metadata.packages_distributions().items()
        if not {canonicalize_name(one) for one in of} & brought
    }


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Wheel:
    return Wheel(build_wheel(tmp_path_factory.mktemp("wheel")))


@pytest.mark.medium
def test_it_holds_every_file_of_both_packages_and_nothing_else(wheel: Wheel) -> None:
    tracked = subprocess.run(
        ["git", "ls-files", "--cached", "--others", "--exclude-standard", "orbit", "receiver", "receiver_alembic.py"],
        cwd=ROOT,
        check=True,
        capture_output=True,
        text=True,
        timeout=60,
    ).stdout.splitlines()
    held = {name for name in wheel.names if ".dist-info/" not in name}
    assert held == {name for name in tracked if (ROOT / name).exists()} | {"receiver/schema.sql"}
    assert {"orbit/py.typed", "receiver/py.typed", "orbit/protocol/worker.schema.json"} <= held
    assert any(name.startswith("orbit/server/records/migrations/versions/r0001") for name in held)


@pytest.mark.medium
def test_an_installed_receiver_finds_the_schema_of_the_checkout(wheel: Wheel) -> None:
    done = wheel.run("import receiver.core.records.schema as s; print(s.__file__); print(s.schema_sql(), end='')")
    where, text = done.stdout.split("\n", 1)
    assert where.startswith(str(wheel.path))
    assert text == (ROOT / "schema.sql").read_text(encoding="utf-8")


@pytest.mark.medium
def test_an_installed_platform_finds_the_schemas_of_the_checkout(wheel: Wheel) -> None:
    done = wheel.run(
        "import sys, orbit.protocol.schemas as s; print(s.__file__, flush=True);"
        "sys.stdout.buffer.write(s.worker_schema() + s.events_schema())"
    )
    where, text = done.stdout.split("\n", 1)
    assert where.startswith(str(wheel.path))
    protocol = ROOT / "orbit" / "protocol"
    assert text == "".join((protocol / name).read_text() for name in ("worker.schema.json", "events.schema.json"))


@pytest.mark.medium
def test_the_package_alone_runs_the_receiver(wheel: Wheel) -> None:
    done = wheel.start("receiver", "consume", "--help")
    assert (done.returncode, done.stderr) == (0, "")
    assert "Provides-Extra: receiver" in wheel.read("METADATA")
    assert distributions(wheel, wheel.requirements()) >= DRIVERS


def test_the_sdk_and_the_clients_commands_need_no_extra(wheel: Wheel) -> None:
    assert wheel.start("orbit", "--help").returncode == 0
    done = wheel.start("orbit", "task", "--help")
    assert (done.returncode, done.stderr) == (0, "")
    assert "submit" in done.stdout


@pytest.mark.medium
@pytest.mark.parametrize(
    ("program", "extra"),
    [
        (("orbit", "serve"), "server"),
        (("orbit-sandbox",), "sandbox"),
        (("orbit", "dev"), "sandbox"),
    ],
    ids=" ".join,
)
def test_a_program_without_its_extra_says_so_and_with_it_starts(
    wheel: Wheel, program: tuple[str, ...], extra: str
) -> None:
    done = wheel.start(*program, "--help")
    assert (done.returncode, done.stdout) == (2, "")
    assert done.stderr.splitlines()[-1].endswith(f"; install result-inbox[{extra}]")
    assert "Traceback" not in done.stderr

    done = wheel.start(*program, "--help", extra=extra)
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout.startswith("Usage: ")


def test_only_the_page_of_a_receiver_needs_the_extra_web(wheel: Wheel) -> None:
    variables = {
        "ORBIT_URL": "http://127.0.0.1:1",
        "ORBIT_TOKEN": "t" * 43,
        "ORBIT_QUEUE_ID": "0" * 32,
        "ORBIT_SUBSCRIPTION_ID": "0" * 32,
        "ORBIT_RECEIVER_DSN": "mysql://u:p@127.0.0.1:1/none",
        "RECEIVER_PAGE_TOKEN": PASSWORD,
    }
    done = wheel.start("receiver", "consume", "--page", "127.0.0.1:0", extra="receiver", **variables)
    assert (done.returncode, done.stderr) == (2, "error: --page needs jinja2; install result-inbox[web]\n")
    done = wheel.start("receiver", "consume", "--page", "127.0.0.1:0", extra="web", **variables)
    assert (done.returncode, "cannot connect" in done.stderr.lower()) == (1, True)


def install(command: str, wheel: Wheel, runs: Runs) -> None:
    """Run a page's `pip install` in a new virtual environment, and let all later commands use that."""
    environment, constraints = runs.folder / "venv", runs.folder / "constraints.txt"
    subprocess.run([sys.executable, "-m", "venv", environment], check=True)
    # The locked versions, so that somebody else's new release cannot fail this test.
    constraints.write_text("\n".join(re.findall(r"^\S+==\S+", (ROOT / "requirements.lock").read_text(), re.MULTILINE)))
    path = f"{environment / 'bin'}:{os.environ['PATH']}"
    subprocess.run(
        ["bash", "-c", command.replace("/path/to/result-inbox", str(wheel.path))],
        cwd=runs.folder / "here",
        env=os.environ | {"PATH": path, "PIP_CONSTRAINT": str(constraints), "PYTHONPATH": ""},
        check=True,
    )
    runs.environ |= {"PATH": path, "PYTHONPATH": ""}


@pytest.mark.timeout(600)
def test_the_commands_of_the_trial_put_a_result_into_ones_own_table(wheel: Wheel, runs: Runs) -> None:
    app, commands = Page("trial.md").blocks("A first task")
    pip, sandbox, *steps, select = commands.splitlines()
    (runs.folder / "here/shop.py").write_text(app)
    install(pip, wheel, runs)

    with shell_of(sandbox, runs) as printed_by:
        for step in steps:
            printed_by(step)
        wait_until(lambda: "event applied" in runs.stderr(), "the result", deadline_s=120)
        assert printed_by(select)[1:] == ["order-1\tPAID"]
        assert "shop.charge" in printed_by("orbit task list --state SUCCEEDED")[0]


@pytest.mark.timeout(600)
def test_the_trial_of_a_separate_orbit_brings_a_lost_result_back(wheel: Wheel, runs: Runs) -> None:
    app, _ = Page("trial.md").blocks("A first task")
    commands, restore = Page("separate.md").blocks("Try it")
    pip, dev, *steps, select = commands.splitlines()
    (runs.folder / "here/shop.py").write_text(app)
    install(pip, wheel, runs)

    with shell_of(dev, runs) as printed_by:
        for step in steps:
            printed_by(step)
        wait_until(lambda: "event applied" in runs.stderr(), "the result")
        assert printed_by(select)[1:] == ["order-1\tPAID"]
        tasks, results = re.findall(r"in a browser: (\S+) .* password (\S+)", runs.stderr())
        for page, password in (tasks, results):
            found = httpx.get(f"{page}find?id=order-1", auth=("me", password), trust_env=False, follow_redirects=True)
            assert "shop.charge" in found.text

        lose, replay, look = restore.splitlines()
        printed_by(lose)
        assert printed_by(look)[1:] == ["order-1\tNEW"]
        printed_by(replay)
        assert printed_by(look)[1:] == ["order-1\tPAID"]
