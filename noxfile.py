"""The test matrix, and the tools that need an environment or options of their own. `nox --list` names the sessions.

`make test-all` runs all default sessions. None of them lists tests: each selects by folder or by marker, and
pyproject.toml explains the markers. Arguments after `--` go to pytest or to the tool, as in `nox -s tests -- -k beat`.

A session without an environment runs in .venv, where nox itself is installed.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import nox

OLDEST_PYTHON = "3.11"
NEWEST_PYTHON = "3.14"
DOCKER_PYTHON = "3.12"
OTHER_PYTHONS = ["3.13"]
PYTHONS = [OLDEST_PYTHON, DOCKER_PYTHON, *OTHER_PYTHONS, NEWEST_PYTHON]
OLDEST_DJANGO = "Django==4.2.*"
OLDEST_MYSQL = "8.0.28"

CACHE = Path(".cache").resolve()
REPORT = CACHE / "test-all.json"
FETCHED_PYTHONS = CACHE / "pythons"

nox.options.envdir = CACHE / "nox"
nox.options.default_venv_backend = "uv"
nox.options.reuse_venv = "yes"
nox.options.download_python = "never"  # the session `python` provides them
nox.options.error_on_missing_interpreters = True

os.environ["PATH"] = os.pathsep.join([str(FETCHED_PYTHONS), str(Path(sys.executable).parent), os.environ["PATH"]])
# Tests start hundreds of processes. Without bytecode, each would compile the project again.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)

# The tests are bound by CPU, and each pytest process has its own MySQL. Four keep two cores busy while some wait.
# A session that does not use these may run beside another one (`allow_parallel`).
FOUR_PROCESSES = "--numprocesses=4"
RANDOM_FAULTS = "tests/faults/random"
IN_CI = "medium or not long"


def install_locked(session: nox.Session, *more: str) -> None:
    """Install what .venv has, and then `more`, for which no locked version may change."""
    session.install("--require-hashes", "--requirement", "requirements.lock")
    session.install("--constraint", "requirements.lock", "--editable", ".", "pip", *more)


def python_of(session: nox.Session) -> str:
    return str(Path(session.bin, "python").absolute())


def pytest(session: nox.Session, *arguments: str, in_venv: bool = False, **variables: str) -> None:
    """Run pytest in the session's environment, or with `in_venv`, in .venv.

    Each session has its own cache, so that `--last-failed` repeats this session's failures.
    """
    cache = CACHE / "pytest" / re.sub(r"[^\w.]+", "-", session.name).strip("-")
    if in_venv:
        variables["PATH"] = os.environ["PATH"]
    command = [sys.executable if in_venv else "python", "-m", "pytest", f"--override-ini=cache_dir={cache}"]
    session.run(*command, *arguments, *session.posargs, env=variables, external=True)


def marked(marker: str, expression: str | None = None) -> list[str]:
    """Return pytest's arguments for the tests with this marker, or for those of them that match `expression`.

    They name the files that use the marker, because collecting all tests takes each process half a minute.
    tests/support/markers.py refuses a marker that this search would miss.
    """
    usage = re.compile(rf"\bmark\.{marker}\b")
    files = [str(path) for path in sorted(Path("tests").rglob("test_*.py")) if usage.search(path.read_text())]
    return ["-m", expression or marker, *files]


@nox.session(python=False, default=False, allow_parallel=True)
@nox.parametrize("version", PYTHONS, ids=PYTHONS)
def python(session: nox.Session, version: str) -> None:
    """Get this version of Python from conda-forge. Without a conda client, the machine must have it.

    conda-forge's builds are optimised. One that was compiled with the defaults, as pyenv does, is about a fifth slower.
    """
    link = FETCHED_PYTHONS / f"python{version}"
    if link.exists():
        return
    conda = shutil.which("micromamba") or shutil.which("mamba") or shutil.which("conda")
    if conda is None:
        if subprocess.run(["uv", "python", "find", "--system", version], capture_output=True, check=False).returncode:
            session.error(f"this needs Python {version} on the PATH, or micromamba, mamba or conda to install it")
        return
    folder = FETCHED_PYTHONS / version
    channel = ["--override-channels", "--channel=conda-forge"]
    session.run_install(conda, "create", "--quiet", "--yes", f"--prefix={folder}", *channel, f"python={version}")
    link.symlink_to(folder / "bin/python")


@nox.session(python=False, default=False)
def sandbox(session: nox.Session) -> None:
    """Get the sandbox's MySQL and the oldest one now. Otherwise, the first test that needs one does so."""
    start = ["python", "-c", "from orbit.sandbox import mysql_server; mysql_server().close()"]
    session.run_install(*start)
    session.run_install(*start, env={"ORBIT_SANDBOX_MYSQL_VERSION": OLDEST_MYSQL})


# The sessions of `make test-all`. Those with the tag `ci` are what `.ci/run` adds to `make lint` and `make test`.


@nox.session(python=False, allow_parallel=True)
def lint(session: nox.Session) -> None:
    """Run `make lint`."""
    session.run("make", "lint")


@nox.session(allow_parallel=True)
def docs(session: nox.Session) -> None:
    """Build the manual as a site in build/site, and fail on any warning. `-- serve` serves it instead."""
    install_locked(session)  # the references import the project
    session.install("--no-deps", "--requirement", "docs/site/requirements.txt")
    # The theme prints a notice about MkDocs 2, which does not apply to the pinned version.
    command = "serve" if "serve" in session.posargs else "build"
    session.run("mkdocs", command, env={"NO_MKDOCS_2_WARNING": "1"})


# It runs alone, because beside a second long session, its programs can miss their time limits.
@nox.session(python=NEWEST_PYTHON, requires=["python({python})"])
def compat(session: nox.Session) -> None:
    """Check that the newest release's programs, and the data of each release, work with this tree."""
    check_releases(session)


@nox.session(python=NEWEST_PYTHON, requires=["python({python})"], allow_parallel=True, default=False, tags=["ci"])
def compat_quick(session: nox.Session) -> None:
    """Leave out the long tests, which have most of what earlier releases store for the optional features."""
    check_releases(session, "-m", IN_CI)


def check_releases(session: nox.Session, *selection: str) -> None:
    session.install("--editable", ".", "Django")  # only for the site that uses `django.tasks`, which came with Django 6
    # The file with the most tests starts first. It is the slowest, so it would otherwise run alone at the end.
    options = ["--numprocesses=3", "--loadscope-reorder", "--timeout=600"]
    pytest(session, *options, *selection, "tests/compat", in_venv=True, SITE_PYTHON=python_of(session))


# It runs alone. For seconds after a test has created its tables, seekdb is busy with them, and beside another session,
# a login can then miss its time limit.
@nox.session(python=False)
def oceanbase(session: nox.Session) -> None:
    """Test Orbit and the receiver on seekdb, OceanBase's single-node build. It needs Linux."""
    selection = marked("oceanbase", "oceanbase and not not_on_oceanbase")
    pytest(session, "-p", "tests.support.database.oceanbase", *selection)


@nox.session(python=False, allow_parallel=True, default=False, tags=["ci"])
def oceanbase_quick(session: nox.Session) -> None:
    """Only start a receiver with a handler on seekdb, and store a task's result."""
    if subprocess.run(["unshare", "--map-root-user", "--net", "true"], check=False).returncode:
        session.skip("NOT TESTED HERE: seekdb needs a network namespace")
    pytest(session, "-p", "tests.support.database.oceanbase", *marked("oceanbase", "oceanbase(ci=True)"))


@nox.session(allow_parallel=True, tags=["ci"])
def plugins(session: nox.Session) -> None:
    """Compare a handler's transaction with a plain one, under real plugins of Django and SQLAlchemy."""
    install_locked(session, "--requirement", "tests/support/plugins/requirements.txt")
    pytest(session, "tests/plugins", in_venv=True, SITE_PYTHON=python_of(session))


@nox.session(allow_parallel=True)
def themes(session: nox.Session) -> None:
    """Test the dashboard in Chromium with the admin themes Unfold, Jazzmin and Grappelli."""
    install_locked(session, "--requirement", "tests/support/django_admin/themes.txt")
    pytest(session, "tests/themes")


@nox.session(python=OLDEST_PYTHON, requires=["python({python})"], allow_parallel=True)
@nox.parametrize("driver", ["PyMySQL", "mysqlclient"], ids=["PyMySQL", "mysqlclient"])
def oldest_django(session: nox.Session, driver: str) -> None:
    """Run the tests marked `django_site` with the oldest Django."""
    session.install("--editable", ".", OLDEST_DJANGO, driver)
    pytest(session, *marked("django_site"), in_venv=True, SITE_PYTHON=python_of(session), SITE_DRIVER=driver)


@nox.session(python=NEWEST_PYTHON, requires=["python({python})"], allow_parallel=True)
@nox.parametrize("driver", ["PyMySQL", "mysqlclient"], ids=["PyMySQL", "mysqlclient"])
def newest_django(session: nox.Session, driver: str) -> None:
    """Run the tests marked `django_site` or `django_tasks` with the newest Django."""
    session.install("--editable", ".", "--upgrade-package=Django", "Django", "django-tasks", driver)
    # pytest takes the files of both, and the last `-m`.
    selection = [*marked("django_site"), *marked("django_tasks", "django_site or django_tasks")]
    site = {"SITE_PYTHON": python_of(session), "SITE_DRIVER": driver, "SITE_TASKS": "django.tasks"}
    pytest(session, *selection, in_venv=True, **site)


@nox.session(python=NEWEST_PYTHON, requires=["python({python})"], allow_parallel=True)
def django_backport(session: nox.Session) -> None:
    """Run the tests marked `django_tasks` with the backport in place of the newest Django's own `django.tasks`."""
    session.install("--editable", ".", "--upgrade-package=Django", "Django", "django-tasks", "mysqlclient")
    site = {"SITE_PYTHON": python_of(session), "SITE_DRIVER": "mysqlclient", "SITE_TASKS": "django_tasks"}
    pytest(session, *marked("django_tasks"), in_venv=True, **site)


@nox.session(python=NEWEST_PYTHON, requires=["python({python})"], allow_parallel=True)
def django6(session: nox.Session) -> None:
    """Test a site that has both `django.tasks` and its backport."""
    session.install("--editable", ".", "--upgrade-package=Django", "Django", "django-tasks")
    pytest(session, "tests/django6", in_venv=True, SITE_PYTHON=python_of(session))


@nox.session(allow_parallel=True)
def mysqlclient(session: nox.Session) -> None:
    """Run the tests marked `mysqlclient` with that driver in place of PyMySQL. Some try further drivers."""
    install_locked(session, "mysqlclient", "asyncmy", "mysql-connector-python")
    pytest(session, *marked("mysqlclient"), SITE_DRIVER="mysqlclient")


@nox.session(allow_parallel=True, default=False, tags=["ci"])
def mysqlclient_quick(session: nox.Session) -> None:
    """Only compare a handler with an application that uses mysqlclient, Django's usual driver."""
    install_locked(session, "mysqlclient")
    pytest(session, *marked("mysqlclient", "mysqlclient(ci=True) and not long"), SITE_DRIVER="mysqlclient")


@nox.session(python=False, allow_parallel=True, default=False, tags=["ci"])
def oldest_mysql_quick(session: nox.Session) -> None:
    """Test only the plans of claims, and one task's whole path, on the oldest MySQL."""
    pytest(session, *marked("older_mysql", "older_mysql(ci=True)"), ORBIT_SANDBOX_MYSQL_VERSION=OLDEST_MYSQL)


@nox.session(python=False)
@nox.parametrize("version", [OLDEST_MYSQL, "8.4"], ids=[OLDEST_MYSQL, "8.4"])
def mysql(session: nox.Session, version: str) -> None:
    """Run the tests marked `older_mysql` on this version, which Docker or a conda client provides."""
    pytest(session, FOUR_PROCESSES, *marked("older_mysql"), ORBIT_SANDBOX_MYSQL_VERSION=version)


@nox.session(python=DOCKER_PYTHON, requires=["python({python})"])
def docker(session: nox.Session) -> None:
    """Run the inbox's tests as a user who has only Docker, and test deploy/compose.yaml. The engine needs root."""
    install_locked(session)
    if obstacle := session.run("python", "-m", "tests.support.database.docker_engine", silent=True):
        session.skip(f"NOT TESTED HERE: {str(obstacle).strip()}")
    inbox = ["pytest", "--override-ini=cache_dir=~/pytest", "--numprocesses=2", "--size=inbox", *session.posargs]
    session.run("python", "-m", "tests.support.database.only_docker", *inbox)
    pytest(session, "tests/docker")


@nox.session(python=False)
def embedded(session: nox.Session) -> None:
    """Run the tests of Orbit's server on the tables of an embedded Orbit."""
    pytest(session, FOUR_PROCESSES, "tests/integration/server", ORBIT_TABLES="embedded")


@nox.session(python=OLDEST_PYTHON, requires=["python({python})"], reuse_venv=False)
def lowest(session: nox.Session) -> None:
    """Run the tests marked `lowest` with the lowest version of each dependency, Celery and the drivers among them."""
    install_locked(session)  # for the tools of the tests
    constraints = Path(session.create_tmp(), "constraints.txt")
    session.run_install("python", "-m", "tests.support.lowest", "--write", str(constraints))
    session.install("--constraint", str(constraints), "--editable", ".[sandbox,tracing,celery]", "opentelemetry-sdk")
    session.run("python", "-m", "tests.support.lowest", "--check")
    # An application must be able to install the package beside the libraries that it already has.
    neighbours = [OLDEST_DJANGO, "fastapi==0.115.*", "celery", "supabase>=2.34"]
    session.install("--dry-run", "--reinstall", ".[sandbox,tracing]", *neighbours)
    pytest(session, FOUR_PROCESSES, "-p", "tests.support.lowest", *marked("lowest"))


@nox.session(python=NEWEST_PYTHON, requires=["python({python})"])
def newest_python(session: nox.Session) -> None:
    """Run the tests of `make test` with the newest Python."""
    install_locked(session)
    pytest(session, FOUR_PROCESSES, "--size=quick")


@nox.session(python=OTHER_PYTHONS, requires=["python({python})"], allow_parallel=True)
def other_python(session: nox.Session) -> None:
    """Run the inbox's tests with each supported Python that no other session uses."""
    install_locked(session)
    pytest(session, "--size=inbox")


@nox.session(python=False, default=False, tags=["ci"])
def medium(session: nox.Session) -> None:
    """Run the tests that are marked `medium`, or that tests/sizes.toml leaves out of `make test`."""
    pytest(session, FOUR_PROCESSES, "--size=medium")


@nox.session(python=OLDEST_PYTHON, requires=["python({python})"])
def core(session: nox.Session) -> None:
    """Run all tests of the core in a copy of this checkout that lacks the features' folders."""
    test_without_features(session)


@nox.session(default=False, tags=["ci"])
def core_quick(session: nox.Session) -> None:
    """Run only the quick ones there, which include the core's commands from `init` to `replay`."""
    test_without_features(session, "--size=quick")


def test_without_features(session: nox.Session, *selection: str) -> None:
    copy = Path(session.create_tmp(), "checkout").absolute()
    shutil.rmtree(copy, ignore_errors=True)
    shutil.copytree(".", copy, ignore=shutil.ignore_patterns(".*", "__pycache__", "build", "dist"))
    for folder in (copy / "receiver").glob("*/"):
        if folder.name not in {"core", "cli", "testing"}:
            shutil.rmtree(folder)
    # The copy is installed, so that no process of a test finds a feature in this checkout.
    session.install("--require-hashes", "--requirement", "requirements.lock")
    session.install("--no-deps", "--editable", str(copy))
    sandbox = os.environ.get("ORBIT_SANDBOX_CACHE") or str(CACHE / "sandbox")
    with session.chdir(copy):
        tests = ["-m", "core_alone", "tests/integration/receiver/core", "tests/unit/receiver/core"]
        pytest(session, FOUR_PROCESSES, *selection, *tests, ORBIT_SANDBOX_CACHE=sandbox)


@nox.session(default=False, tags=["ci"])
def long_share(session: nox.Session) -> None:
    """Run this commit's share of the long tests: `-- --commit=COMMIT --budget=SECONDS`."""
    install_locked(session, "mysqlclient")  # some long tests try both of Django's drivers
    pytest(session, FOUR_PROCESSES, "-p", "tests.support.long_share.plugin")


@nox.session(python=OLDEST_PYTHON, requires=["python({python})"])
def tests(session: nox.Session) -> None:
    """Run the tests of all three sizes with the oldest Python, except those of `chaos` and the long ones of `core`."""
    install_locked(session, "mysqlclient")  # some long tests try both of Django's drivers
    pytest(session, FOUR_PROCESSES, "-m", "medium or not (long and core_alone)", f"--ignore={RANDOM_FAULTS}")


@nox.session(python=False)
def chaos(session: nox.Session) -> None:
    """Run the tests with random faults one at a time. Each fills two cores, and adds load by the clock."""
    pytest(session, RANDOM_FAULTS)


@nox.session(python=False, default=False)
def failed(session: nox.Session) -> None:
    """Repeat the sessions that failed in the last `make test-all`, and of their tests, only those that failed."""
    if not REPORT.exists():
        session.error("no `make test-all` has run to its end")
    for result in json.loads(REPORT.read_text())["sessions"]:
        if result["result"] != "success" and result["name"] != session.name:
            session.notify(result["signatures"][-1], posargs=["--last-failed"])


# Tools.


@nox.session(python=NEWEST_PYTHON, requires=["python({python})"], default=False)
def coverage(session: nox.Session) -> None:
    """Measure which lines CI's tests run. With arguments for pytest, show what those tests would add to that."""
    install_locked(session, "coverage")
    arguments = ["--compare", *session.posargs] if session.posargs else [FOUR_PROCESSES, "-m", IN_CI]
    session.run("python", "-m", "tests.support.coverage", *arguments)


@nox.session(python=False, default=False)
def mutation(session: nox.Session) -> None:
    """Measure how many mutants `make test-inbox` catches, or with `-- --size quick`, `make test`."""
    session.run("python", "-m", "tests.support.mutation", *session.posargs)


@nox.session(default=False)
def bench(session: nox.Session) -> None:
    """Measure Orbit against other systems, side by side; see docs/benchmarks.md."""
    install_locked(session, "--editable", ".[bench]")
    session.run("python", "-m", "bench", *session.posargs)


@nox.session(python=False, default=False)
def fuzz(session: nox.Session) -> None:
    """Try random input for some minutes: JSON, messages, events and MySQL packets."""
    folders = ["tests/unit/protocol", "tests/unit/toxiproxy"]
    pytest(session, FOUR_PROCESSES, "--timeout=0", *folders, HYPOTHESIS_PROFILE="fuzz")


# atheris has no packages for new versions of Python.
@nox.session(python=OLDEST_PYTHON, requires=["python({python})"], default=False)
def fuzz_guided(session: nox.Session) -> None:
    """Try input that reaches new code in each parser: `-- --seconds 600 json`."""
    install_locked(session, "--editable", ".[fuzz]")
    session.run("python", "-m", "tests.support.fuzz", *(session.posargs or ["--seconds", "60"]))


@nox.session(python=False, default=False)
def repairs(session: nox.Session) -> None:
    """Mix restores, renames, prunes and replays at random, and check every row: `-- SEED SEQUENCES`."""
    for subject in ("machine", "chains", "flows"):
        session.run("python", "-m", f"tests.support.repairs.{subject}", *(session.posargs or ["1", "100"]))


@nox.session(python=False, default=False)
def canvases(session: nox.Session) -> None:
    """Compare random chains, groups and chords with Celery on Redis: `-- SEED CANVASES`."""
    session.run("python", "-m", "tests.support.canvases", *(session.posargs or ["1", "200"]))


@nox.session(python=False, default=False)
def failover(session: nox.Session) -> None:
    """Kill, cut off and restart the servers of a replicated MySQL at work, and print figures."""
    session.run("python", "-m", "tests.support.failover")


@nox.session(python=False, default=False)
def screenshots(session: nox.Session) -> None:
    """Write the images in docs/images again. It needs Chromium."""
    pytest(session, "-k", "screenshot", "tests/integration", WRITE_SCREENSHOTS="1")


@nox.session(python=False, default=False)
def openapi(session: nox.Session) -> None:
    """Write docs/openapi.json again, after a change of the HTTP operations."""
    program = "from orbit.server.web.http import openapi, routes; print(openapi.text(routes.ENDPOINTS), end='')"
    Path("docs/openapi.json").write_text(str(session.run("python", "-c", program, silent=True)))
