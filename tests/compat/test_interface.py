"""The names, signatures, commands and flags in the newest release's manual are still there."""

import functools
import json
import subprocess
from contextlib import suppress

import griffe
import pytest

from tests.compat.manual import is_announced, is_promised
from tests.compat.releases import OLDEST, PROGRAMS, TODAY, changed_copy, extract

PUBLIC = (
    "orbit.sdk",
    "orbit.sdk.sync",
    "orbit.sdk.testing",
    "orbit.sandbox",
    "orbit.sandbox.pytest_plugin",
    "receiver",
    "receiver.outbox",
    "receiver.celery",
    "receiver.dashboard",
    "receiver.django",
    "receiver.django.outbox",
    "receiver.django.tasks",
    "receiver.testing",
)


@functools.cache
def modules(tree):
    loader = griffe.GriffeLoader(search_paths=[tree.root], allow_inspection=False)
    for package in ("orbit", "receiver"):
        loader.load(package, try_relative_path=False)
    paths = {name: tree.root / name.replace(".", "/") for name in PUBLIC}
    found = {
        name: loader.modules_collection[name]
        for name, path in paths.items()
        if path.is_dir() or path.with_suffix(".py").exists()
    }
    for module in found.values():
        for member in module.members.values():
            if not member.is_alias and member.is_module:
                member.public = False
    if tasks := found.get("receiver.django.tasks"):
        tasks["Backend"].public = True  # `__all__` cannot name it, because it needs Django 6
    return found


def default_of(parameter, module):
    """Return the source text of a default. For a constant, that is the text of its value, so that it can be renamed."""
    if isinstance(parameter.default, griffe.ExprName):
        with suppress(KeyError, AttributeError):  # a name of a library, or of a function or class
            return str(module.modules_collection[parameter.default.canonical_path].value)
    return str(parameter.default)


def broken_names(old, new):
    for name, module in modules(old).items():
        if name not in modules(new):
            if is_promised(old, name.rpartition(".")[2]):
                yield f"{name} was removed"
            continue
        for change in griffe.find_breaking_changes(module, modules(new)[name]):
            if change.kind is griffe.BreakageKind.PARAMETER_CHANGED_DEFAULT and (
                default_of(change.old_value, module) == default_of(change.new_value, modules(new)[name])
            ):
                continue
            # griffe compares the source text of values, which changes with every renamed local variable.
            if change.kind is not griffe.BreakageKind.ATTRIBUTE_CHANGED_VALUE:
                detail = getattr(change.old_value or change.new_value, "name", "")
                names = [change.obj.parent.name] if change.obj.name == "__init__" else [change.obj.name, detail]
                if is_promised(old, *filter(None, names)):
                    yield f"{change.obj.path}: {change.kind.value}: {detail}"


@functools.cache
def inputs(tree):
    return json.loads(tree.run({}, PROGRAMS / "inputs.py", *modules(tree)))


def broken_inputs(old, new):
    for name, before in inputs(old).items():
        module, _, own_name = name.rpartition(".")
        if (after := inputs(new).get(name)) is None:
            # `broken_names` reports a module that is gone.
            if (not module or module in modules(new)) and is_promised(old, own_name):
                yield f"{name} was removed"
            continue
        for one in before.keys() - after.keys():
            if one.startswith("argument") or is_promised(old, own_name, *one.split("=")):
                yield f"{name} {one} was removed"
        for one in after:
            if after[one] and not before.get(one) and not is_announced(own_name, one):
                yield f"{name} {one} is now required"


def test_names_and_signatures(release):
    broken = list(broken_names(release, TODAY))
    assert not broken, "\n".join(broken)


def test_commands_flags_and_fields(release):
    broken = list(broken_inputs(release, TODAY))
    assert not broken, "\n".join(broken)


@pytest.fixture(scope="module")
def reduced(tmp_path_factory):
    tree = changed_copy(tmp_path_factory.mktemp("reduced"))
    exports = tree.root / "orbit/sdk/__init__.py"
    exports.write_text(exports.read_text().replace('    "Welcome",\n', "").replace(", Welcome", ""))
    for name, old, new in (
        ("receiver/celery/sending/joining.py", "def joining(session", "def joining(connection"),
        ("receiver/django/tasks.py", "class Aborted", "class GivenUp"),
        ("receiver/django/backend.py", "def get_result(", "def find_result("),
    ):
        (tree.root / name).write_text((tree.root / name).read_text().replace(old, new))
    for path in (tree.root / "orbit/server").rglob("*.py"):
        if '"--output"' in (text := path.read_text()):
            path.write_text(text.replace('"--output"', '"--into"'))
    return tree


@pytest.mark.long
def test_a_removed_name_and_a_removed_flag_are_found(release, reduced):
    assert any("Welcome" in one and "removed" in one for one in broken_names(release, reduced))
    assert "orbit-admin bootstrap --output was removed" in broken_inputs(release, reduced)


@pytest.mark.long
def test_a_change_for_celery_or_django_tasks_is_found(release, reduced):
    found = "\n".join(broken_names(release, reduced))
    assert [name for name in ("joining", "Aborted", "get_result") if name not in found] == []


@pytest.mark.long
def test_a_shallow_clone_is_told_what_to_do(tmp_path):
    subprocess.run(["git", "clone", "--quiet", "--bare", "--depth=1", TODAY.root.as_uri(), tmp_path], check=True)
    with pytest.raises(LookupError, match="git fetch --unshallow"):
        extract(OLDEST, tmp_path, repository=tmp_path)
