"""A command of `receiver` imports its work only when its arguments are right, and no work of other commands."""

import inspect
import subprocess
import sys

import click
import pytest

from orbit.runtime.extras import load
from receiver.cli import main
from receiver.cli.commands.tail import PAGE_SIZE
from receiver.cli.lazy import LazyCommand
from receiver.cli.reading import TAIL_MAX
from tests.support.checkout import ROOT

LARGE = {"sqlalchemy", "aiomysql", "httpx", "websockets", "prometheus_client", "orbit.sdk", "receiver.cli.commands"}

# The launcher ends the process without running any hook, so each import is noted when it begins.
PROGRAM = """
import sys
noted = open("imports", "w", buffering=1)

class Finder:
    def find_spec(self, name, path=None, target=None):
        print(name, file=noted)

sys.meta_path.insert(0, Finder())
sys.argv[0] = "receiver"
{start}
"""
SCRIPT = "from orbit.launch import receiver; receiver()"
MANAGE = """
from receiver.django.management.commands.receiver import Command
Command().run_from_argv(["manage.py", *sys.argv])
"""
SETTINGS = """
import pymysql
pymysql.install_as_MySQLdb()
INSTALLED_APPS = ["receiver.django"]
DATABASES = {"default": {"ENGINE": "django.db.backends.mysql", "NAME": "shop", "USER": "shop"}}
RECEIVER_HTTP = "no address"
"""


@pytest.fixture
def receiver(tmp_path):
    """Run a command in a new process. Return its exit code, all that it has printed, and the imported modules."""
    (tmp_path / "site_settings.py").write_text(SETTINGS)

    def run(command, start=SCRIPT, **variables):
        done = subprocess.run(
            [sys.executable, "-c", PROGRAM.format(start=start), *command.split()],
            cwd=tmp_path,
            env={"PYTHONPATH": str(ROOT), **variables},
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        return done.returncode, done.stdout + done.stderr, set((tmp_path / "imports").read_text().split())

    return run


@pytest.mark.parametrize(
    ("command", "code", "says"),
    [
        ("--help", 0, "Set up and run:"),
        ("status --help", 0, "--http"),
        ("consume --nope", 2, "--nope"),
        ("consume --http nowhere", 2, "HOST:PORT"),
        ("quarantine retry --nope", 2, "--nope"),
    ],
)
def test_help_and_wrong_options_import_nothing_large(receiver, command, code, says):
    ended, said, imported = receiver(command, DJANGO_SETTINGS_MODULE="site_settings")
    assert (ended, imported & {*LARGE, "django"}) == (code, set())
    assert says in said


def test_completion_imports_nothing_large(receiver):
    shell = {"_RECEIVER_COMPLETE": "bash_complete", "COMP_WORDS": "receiver quarantine retry --in", "COMP_CWORD": "3"}
    code, said, imported = receiver("", **shell)
    assert (code, said, imported & LARGE) == (0, "plain,--include-discarded\n", set())


def test_the_command_of_manage_py_adds_nothing_large_to_help(receiver):
    code, said, imported = receiver("status --help", MANAGE)
    assert (code, imported & LARGE) == (0, set())
    assert "--http" in said


def test_init_imports_its_work_but_no_consumer_or_page(receiver):
    code, said, imported = receiver("init")
    assert code == 2
    assert "ORBIT_RECEIVER_DSN" in said
    assert {"receiver.cli.commands.init", "aiomysql"} <= imported
    assert not imported & {
        "receiver.cli.commands.status",
        "receiver.core.consume",
        "receiver.core.observe",
        "orbit.page",
    }


@pytest.mark.long
def test_an_option_gets_its_variable_from_the_settings_of_django(receiver):
    code, said, _ = receiver("status", DJANGO_SETTINGS_MODULE="site_settings")
    assert code == 2
    assert "must be HOST:PORT" in said


def commands_below(group):
    for one in group.commands.values():
        yield from commands_below(one) if isinstance(one, click.Group) else [one]


@pytest.mark.parametrize(
    "command", [one for one in commands_below(main) if isinstance(one, LazyCommand)], ids=lambda one: one.work
)
def test_the_work_of_a_command_takes_exactly_its_options(command):
    work = load(command.work)
    taken = list(inspect.signature(work).parameters)
    if hasattr(work, "__wrapped__"):
        del taken[0]  # `with_settings` passes it
    assert set(taken) == {one.name for one in command.params if one.expose_value} - {"log_level"}


def test_tail_offers_as_many_earlier_events_as_it_reads():
    assert TAIL_MAX == PAGE_SIZE
