"""What importing the SDK brings with it: one importer a library, no database driver, nothing of the platform."""

from __future__ import annotations

import ast
import inspect
import re
import subprocess
import sys
from functools import cache
from importlib import import_module
from pathlib import Path
from types import ModuleType

import pytest

import orbit.sdk
import orbit.sdk.testing
from orbit.protocol.session.body import Items, Member
from orbit.protocol.worker.frames import Description
from orbit.sdk import OrbitError, errors
from orbit.sdk.events.handling import SetHandler
from orbit.sdk.runner.call import Call
from orbit.sdk.session.changes import Changes
from orbit.sdk.session.channel import Channel
from tests.support.checkout import ROOT

SDK = ROOT / "orbit" / "sdk"

BLOCKED = """
import importlib.abc, sys
BLOCKED = {"aiomysql", "pymysql", "sqlalchemy", "alembic", "starlette", "uvicorn", "cryptography"}

class Blocker(importlib.abc.MetaPathFinder):
    def find_spec(self, name, path=None, target=None):
        if name.partition(".")[0] in BLOCKED:
            raise ModuleNotFoundError(f"{name} is blocked", name=name)
        return None

sys.meta_path.insert(0, Blocker())
for name in BLOCKED:
    assert name not in sys.modules
"""


def run(code: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, timeout=60, check=False
    )


def test_the_sdk_works_without_a_database_driver_and_without_the_platforms_libraries() -> None:
    done = run(
        BLOCKED
        + """
import orbit.sdk
credentials = orbit.sdk.Credentials(queue_id="a" * 32, token=orbit.sdk.Secret("x" * 20))
client = orbit.sdk.OrbitClient("https://orbit.example", credentials)
async def handler(delivery): ...
orbit.sdk.EventConsumer(client, "b" * 32, handler)
assert not {"orbit.server", "orbit.mysql"} & set(sys.modules), sys.modules
print("ok")
"""
    )
    assert (done.returncode, done.stdout) == (0, "ok\n"), done.stderr


def test_nothing_of_opentelemetry_is_imported_unless_the_program_does_it() -> None:
    """Its import takes longer than all of the SDK's. A program without traces must not pay for it."""
    done = run(
        """
import asyncio, sys
from orbit.sdk.testing import FakePlatform, run_handler
import receiver.core.consume
async def handler(payload): return payload
print(asyncio.run(run_handler(handler, 1)).result)
print([name for name in sys.modules if name.startswith("opentelemetry")])
"""
    )
    assert (done.returncode, done.stdout) == (0, "1\n[]\n"), done.stderr


def test_the_blocker_blocks() -> None:
    done = run(BLOCKED + "import aiomysql")
    assert done.returncode == 1
    assert "aiomysql is blocked" in done.stderr


@cache
def imports(path: Path) -> set[str]:
    """The names of all modules that a file imports, wherever in it."""
    found: set[str] = set()
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.Import):
            found |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom) and node.module is not None:
            found.add(node.module)
    return found


@pytest.mark.parametrize(("library", "importer"), [("httpx", "transport.py"), ("websockets", "channel.py")])
def test_one_module_imports_the_library(library: str, importer: str) -> None:
    users = {
        path.name for path in SDK.rglob("*.py") if any(name.partition(".")[0] == library for name in imports(path))
    }
    assert users == {importer}


def test_the_sdk_knows_neither_the_platform_nor_a_database() -> None:
    strangers = {
        (path.name, name)
        for path in SDK.rglob("*.py")
        for name in imports(path)
        if name.startswith(("orbit.server", "orbit.mysql", "orbit.sandbox", "receiver", "toxiproxy"))
        or name.partition(".")[0] in ("aiomysql", "pymysql", "sqlalchemy")
    }
    assert strangers == set()


def test_everything_public_is_exported_once() -> None:
    assert sorted(set(orbit.sdk.__all__)) == sorted(orbit.sdk.__all__)
    assert all(hasattr(orbit.sdk, name) for name in orbit.sdk.__all__)


@cache
def resolved(name: str, module: ModuleType) -> object:
    """What a word of an annotation stands for in its module, also when it is imported for types only."""
    if hasattr(module, name):
        return getattr(module, name)
    for node in ast.walk(ast.parse(inspect.getsource(module))):
        if isinstance(node, ast.ImportFrom) and node.module and name in {alias.name for alias in node.names}:
            return getattr(import_module(node.module), name)
    return None


def said(thing: object) -> set[type]:
    """The project's classes that a caller meets in a public class or function: its fields, arguments and answers."""
    members = [thing]
    if inspect.isclass(thing):
        members += [member for name, member in vars(thing).items() if not name.startswith("_") or name == "__init__"]
    found: set[type] = set()
    for member in members:
        of = member.fget if isinstance(member, property) else getattr(member, "__func__", member)
        module = sys.modules.get(getattr(of, "__module__", None) or "")
        annotations = getattr(of, "__annotations__", None)
        if module is None or not isinstance(annotations, dict):
            continue
        words = {
            word
            for name, text in annotations.items()
            if not name.startswith("_")
            for word in re.findall(r"[A-Za-z]\w*", str(text))
        }
        found |= {one for word in words if inspect.isclass(one := resolved(word, module))}
    return {one for one in found if one.__module__.startswith("orbit.")}


def test_whatever_a_public_name_takes_or_gives_is_public_too() -> None:
    public = {getattr(orbit.sdk, name) for name in orbit.sdk.__all__ if name != "RESULT_EVENT_TYPES"}
    testing = {getattr(orbit.sdk.testing, name) for name in orbit.sdk.testing.__all__}
    met = {one for thing in public | testing for one in said(thing)}
    assert len(met) > 40
    # The SDK alone opens channels, and makes the context that a handler is given. Only the receiver takes sets, and
    # only the runner describes its worker. `Items` and `Member` only say how a field is sent.
    assert met - public - testing == {Channel, Call, Changes, SetHandler, Description, Items, Member}


def test_every_error_of_the_sdk_is_public() -> None:
    raised = {name for name, thing in vars(errors).items() if inspect.isclass(thing) and issubclass(thing, OrbitError)}
    assert len(raised) > 15
    assert raised <= set(orbit.sdk.__all__)
