"""A script sees today what it saw with the newest release, in the steps of programs/commands.py."""

import json
import re

import pytest

from tests.compat.manual import is_announced
from tests.compat.releases import TODAY, changed_copy

# The order of these commands' lines depends on ids and times.
UNORDERED = ("list", "deliveries", "expired", "tail", "verify")
WITHOUT_STEPS = {
    # These print a script for the shell.
    *(f"{program} completion" for program in ("orbit", "orbit-admin", "receiver")),
    # It starts a MySQL of its own, and prints one variable on each line, so nothing has a position.
    "orbit dev",
    # It prints only a random key, whose "=" would make it the name of a field.
    "receiver make-key",
}

# A value in quotes can have spaces, also within a JSON document.
WORD = re.compile(r'(?:"(?:[^"\\]|\\.)*"|[^\s"])+')


def layouts(step):
    """Return the names of the fields in each kind of line. A word without a name has a position too."""
    lines = (line for line in step["output"].splitlines() if re.search(r"^(\w+ )?\w+=", line))
    return list(dict.fromkeys(tuple(word.partition("=")[0] for word in WORD.findall(line)) for line in lines))


def members(step):
    return {name for line in step["output"].splitlines() if line.startswith("{") for name in json.loads(line)}


def moved_fields(before, after):
    """Return the steps with a line that no longer begins with the same fields, or that has lost its place."""
    found = {}
    for line, old in before["steps"].items():
        new = after["steps"].get(line, {"output": ""})
        left = layouts(new)
        for fields in layouts(old):
            places = [place for place, one in enumerate(left) if one[: len(fields)] == fields]
            if not places:
                found[line] = f"{' '.join(fields)} became {' | '.join(map(' '.join, layouts(new)))}"
            elif not old["command"].endswith(UNORDERED):
                left = left[places[0] :]
        if lost := members(old) - members(new):
            found[line] = f"the JSON has lost {sorted(lost)}"
    return found


def changed_codes(before, after):
    missing = {"code": None, "log": "the command or a flag is missing"}
    return {
        line: f"{old['code']} became {new['code']}: {new['log']}"
        for line, old in before["steps"].items()
        if old["code"] != (new := after["steps"].get(line, missing))["code"]
    }


def refused(before, after):
    return set(before["accepted"]) - set(after["accepted"])


def without_removed_commands(before, after):
    """Leave out the steps of the commands that are gone, if the changelog says so."""
    removed = {name for name in before["commands"] if name not in after["commands"] and is_announced(name)}
    return {"steps": {line: step for line, step in before["steps"].items() if step["command"] not in removed}}


def test_piped_fields_keep_their_positions(release, observe):
    before, after = observe(release, "commands.py"), observe(TODAY, "commands.py")
    assert moved_fields(without_removed_commands(before, after), after) == {}


def test_exit_codes_are_the_same(release, observe):
    before, after = observe(release, "commands.py"), observe(TODAY, "commands.py")
    assert changed_codes(without_removed_commands(before, after), after) == {}


def test_probes_and_payloads_are_still_accepted(release, observe):
    assert refused(observe(release, "commands.py"), observe(TODAY, "commands.py")) == set()


def test_a_running_receivers_handler_stores_the_same(release, observe):
    for tree in (release, TODAY):
        rows = observe(tree, "commands.py")["rows"]
        assert rows == ["CANCELLED", "FAILED BROKEN", "FAILED BROKEN", 'SUCCEEDED {"total":1.50}'], tree


def test_every_released_command_succeeds_in_a_step(release, observe):
    seen = observe(release, "commands.py")
    names = [name for name in seen["commands"] if not name.startswith("orbit-sandbox")]
    commands = {name for name in names if not any(other.startswith(f"{name} ") for other in names)}
    assert commands - WITHOUT_STEPS == {step["command"] for step in seen["steps"].values() if step["code"] == 0}


@pytest.mark.long
def test_a_moved_field_and_a_changed_exit_code_are_found(release, observe, tmp_path):
    changed = changed_copy(
        tmp_path,
        ("orbit/cli/watch.py", '"handler", "key", "handler_version"', '"key", "handler", "handler_version"'),
        ("orbit/cli/run.py", "fail(str(error))", "fail(str(error), 3)"),
    )
    after = observe(changed, "commands.py", "tasks")
    steps = observe(release, "commands.py")["steps"]
    before = {"steps": {line: step for line, step in steps.items() if line in after["steps"]}}

    moved, codes = moved_fields(before, after), changed_codes(before, after)
    assert {"orbit task show $good", "orbit task cancel $idle"} <= moved.keys()
    assert "orbit task watch $good --show-result" not in moved
    assert codes["orbit task show $unknown"].startswith("1 became 3")
    assert "orbit task show $good" not in codes


def test_a_new_field_may_only_come_last():
    def seen(output):
        return {"steps": {"step": {"command": "orbit task show", "output": output}}}

    before = seen('a=1 b="x y=z"\nc=3\n')
    assert moved_fields(before, seen("a=2 b=2 new=1\nc=3\n")) == {}
    for output in ("a=1 new=1 b=2\nc=3\n", "a=1\nc=3\n", "c=3\na=1 b=2\n", "a=1 b=2\n"):
        assert moved_fields(before, seen(output)).keys() == {"step"}
