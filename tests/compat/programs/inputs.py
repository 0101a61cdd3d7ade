"""Print what griffe cannot see: commands, flags and the fields of structs, each with whether it is required."""

import importlib
import json
import pkgutil
import sys
import tomllib
from pathlib import Path

import click
import msgspec

found = {}


def describe(name, command):
    inputs = found[name] = {}
    arguments = [one for one in command.params if isinstance(one, click.Argument)]
    for one in command.params:
        for flag in [f"argument {arguments.index(one)}"] if one in arguments else one.opts + one.secondary_opts:
            inputs[flag] = one.required
            inputs.update({f"{flag}={choice}".lower(): False for choice in getattr(one.type, "choices", ())})
    if isinstance(command, click.Group):
        context = click.Context(command)
        for child in command.list_commands(context):
            describe(f"{name} {child}", command.get_command(context, child))


for script, entry in tomllib.loads(Path("pyproject.toml").read_text())["project"]["scripts"].items():
    main = pkgutil.resolve_name(entry)
    if not isinstance(main, click.Command):
        # The launcher would run the command and end the process.
        sys.modules[main.__module__]._start = lambda _program, where, *_, **__: describe(
            _program, pkgutil.resolve_name(where)
        )
        main()
    else:
        describe(script, main)

for module in map(importlib.import_module, sys.argv[1:]):
    own = [name for name, value in vars(module).items() if getattr(value, "__module__", "") == module.__name__]
    for name in getattr(module, "__all__", own):
        value = getattr(module, name)
        if isinstance(value, type) and issubclass(value, msgspec.Struct) and not name.startswith("_"):
            found[f"{module.__name__}.{name}"] = {one.name: one.required for one in msgspec.structs.fields(value)}
print(json.dumps(found))
