"""The plugin that runs a commit's long tests, in a small project with its own git history."""

import re
import shutil
import subprocess
import sys

import pytest

from tests.support.checkout import ROOT

TESTS = """
import pathlib, pytest

@pytest.fixture(scope="module")
def server():
    yield
    pathlib.Path("closed").touch()

def test_plain(): ...

@pytest.mark.long
@pytest.mark.medium
def test_both(): ...

@pytest.mark.long
def test_first(server): ...

@pytest.mark.long
def test_second(server):
    assert not pathlib.Path("stale").exists()
"""
MIRROR = "tests/unit/sdk/test_client.py"
OTHER = "tests/unit/other/test_other.py"


def git(project, *arguments):
    settings = ["-c", "user.name=Test", "-c", "user.email=test@example.test", "-c", "commit.gpgsign=false"]
    done = subprocess.run(["git", *settings, *arguments], cwd=project, capture_output=True, text=True, check=True)
    return done.stdout.strip()


def commit(project, files):
    for name, text in files.items():
        (project / name).parent.mkdir(parents=True, exist_ok=True)
        (project / name).write_text(text)
    git(project, "add", *files)
    git(project, "commit", "--message=Change")
    return git(project, "rev-parse", "HEAD")


@pytest.fixture
def project(tmp_path, monkeypatch):
    monkeypatch.delenv("PYTEST_ADDOPTS", raising=False)
    shutil.copytree(ROOT / "tests/support/long_share", tmp_path / "tests/support/long_share")
    git(tmp_path, "init")
    settings = "[pytest]\ntestpaths = tests/unit\nmarkers =\n  medium\n  long\n"
    tests = {MIRROR: TESTS, OTHER: TESTS, "tests/unit/sdk/test_short.py": "raise ImportError"}
    release = commit(tmp_path, {"pytest.ini": settings, "tests/__init__.py": "", **tests})
    commit(tmp_path, {"tests/compat/releases.py": f"NEWEST = {release!r}", "orbit/sdk/client.py": ""})
    return tmp_path


def run(project, *options):
    plugins = ["--disable-plugin-autoload", "-p", "xdist.plugin", "-p", "tests.support.long_share.plugin"]
    command = [sys.executable, "-m", "pytest", *plugins, "--verbose", *options]
    return subprocess.run(command, cwd=project, capture_output=True, text=True, check=False)


def test_it_runs_only_long_tests_says_why_and_fails_with_them(project):
    (project / "stale").touch()
    done = run(project)
    assert done.returncode == pytest.ExitCode.TESTS_FAILED
    assert re.findall(r"^(\S+)::(\w+) (\w+)", done.stdout, re.MULTILINE) == [
        (MIRROR, "test_first", "PASSED"),
        (MIRROR, "test_second", "FAILED"),
        (OTHER, "test_first", "PASSED"),
        (OTHER, "test_second", "FAILED"),
    ]
    assert f"{MIRROR}: orbit/sdk/ has changed\n  {OTHER}: drawn by the commit" in done.stdout
    assert "left out 0 of the chosen tests" in done.stdout


def test_the_printed_command_repeats_the_choice_after_another_commit(project):
    (option,) = re.findall(r"nox -s long_share -- (\S+)", run(project, "--collect-only").stdout)
    commit(project, {OTHER: TESTS + "\n"})
    assert f"{OTHER}: it has changed" in run(project, "--collect-only").stdout
    assert f"{OTHER}: drawn by the commit" in run(project, "--collect-only", option).stdout


def test_after_the_budget_the_running_tests_end_and_the_others_are_counted(project):
    done = run(project, "--budget=0", "--numprocesses=2", "--dist=loadfile")
    assert done.returncode == pytest.ExitCode.OK
    assert "2 passed, 2 skipped" in done.stdout
    assert "the budget of 0 s left out 2 of the chosen tests" in done.stdout
    assert (project / "closed").exists()


def test_a_history_without_the_release_is_refused(project):
    commit(project, {"tests/compat/releases.py": "NEWEST = 'abcdef12'"})
    done = run(project)
    assert done.returncode == pytest.ExitCode.USAGE_ERROR
    assert "needs the full git history" in done.stderr
