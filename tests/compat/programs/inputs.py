"""Print what griffe cannot see: commands, flags and the fields of structs, each with whether it is required."""

import gc
import importlib
import json
import pkgutil
import sys
import tomllib
from pathlib import Path
from unittest.mock import patch

import click
import msgspec

SCRIPTS = tomllib.loads(Path("pyproject.toml").read_text())["project"]["scripts"]


def commands():
    """Import all commands, and return the inputs of each."""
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

    def start(program, where, *_, **__):
        describe(program, pkgutil.resolve_name(where))

    for script, entry in SCRIPTS.items():
        main = pkgutil.resolve_name(entry)
        if isinstance(main, click.Command):
            describe(script, main)
        else:
            # The launcher would run the command and end the process.
            with patch.object(sys.modules[main.__module__], "_start", start):
                main()
    return found


def prepare_forks():
    """Import what commands only load when they run, which each fork would otherwise import again."""
    packages = ("receiver.cli.commands", "receiver.commands")  # releases up to 0.10 have the second
    work = [one.name for name in packages for one in pkgutil.iter_modules([name.replace(".", "/")], f"{name}.")]
    for name in ("anyio._backends._asyncio", "httpcore", *work):
        importlib.import_module(name)
    gc.freeze()  # or each command's first collection would copy all memory


def structs(modules):
    found = {}
    for module in map(importlib.import_module, modules):
        own = [name for name, value in vars(module).items() if getattr(value, "__module__", "") == module.__name__]
        for name in getattr(module, "__all__", own):
            value = getattr(module, name, None)  # `__all__` can name a submodule that is not imported yet
            if isinstance(value, type) and issubclass(value, msgspec.Struct) and not name.startswith("_"):
                found[f"{module.__name__}.{name}"] = {one.name: one.required for one in msgspec.structs.fields(value)}
    return found


if __name__ == "__main__":
    print(json.dumps(commands() | structs(sys.argv[1:])))
