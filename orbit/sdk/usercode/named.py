"""Find an object of the user by its name, `package.module:name`."""

from __future__ import annotations

import importlib
import os
import sys
from importlib.machinery import PathFinder
from pathlib import Path
from types import MethodType

from orbit.sdk.usercode.exceptions import class_name, line_of, logs_details, own_text, traceback_text


class NotFound(Exception):
    """The name is wrong, or its module cannot be imported. The message is the end of a sentence about the name."""

    def __init__(self, problem: str, error: BaseException | None = None) -> None:
        """If the module has raised `error`, its traceback follows: with ORBIT_LOG_TRACEBACKS=1, or at a terminal."""
        shown = error is not None and (logs_details() or (sys.stderr is not None and sys.stderr.isatty()))
        super().__init__(f"{problem}\n{traceback_text(error)}" if error is not None and shown else problem)
        self.problem, self.error = problem, error


def is_named(value: object, name: str) -> bool:
    """Return whether `package.module:name` is this object. It imports nothing, so that no code of the user runs."""
    module_name, _, path = name.partition(":")
    found: object = sys.modules.get(module_name)
    for part in path.split("."):
        found = getattr(found, part, None)
    return found is not None and (found is value or (isinstance(found, MethodType) and found == value))


def name_by_file(function: object) -> str | None:
    """Return `/path/of/module.py:name` if a function's module has it under its own name. A script has no other name."""
    module_name, path = getattr(function, "__module__", ""), getattr(function, "__qualname__", "")
    file = getattr(sys.modules.get(module_name), "__file__", None)
    return f"{Path(file).resolve()}:{path}" if file and is_named(function, f"{module_name}:{path}") else None


def is_in_file(function: object, name: str) -> bool:
    """Return whether a name leads to this function's definition, which a script and an import each run anew.

    The name is from `name_by_file`, or is `package.module:name`. This imports nothing either.
    """
    if (own_name := name_by_file(function)) is None:
        return False
    module_name, _, path = name.rpartition(":")
    file = module_name if Path(module_name).is_absolute() else _find_file(module_name)
    return file is not None and own_name == f"{Path(file).resolve()}:{path}"


def _find_file(module_name: str) -> str | None:
    """Return the file that an import would run. `importlib.util.find_spec` would import the packages above it."""
    folders, file = sys.path, None
    for part in module_name.split("."):
        if not part or (spec := PathFinder.find_spec(part, folders)) is None:
            return None
        folders, file = list(spec.submodule_search_locations or ()), spec.origin
    return file


def shadowed(module_name: str) -> str | None:
    """Return the problem if Python has taken another module for this name than that in the current folder."""
    top = module_name.partition(".")[0]
    if (module := sys.modules.get(top)) is None:
        return None
    own = Path(top) if "." in module_name else Path(f"{top}.py")
    places = (getattr(module, "__file__", None), *getattr(module, "__path__", ()))
    if not own.exists() or any(place and Path(place).resolve() == own.resolve() for place in places):
        return None
    return f"{top} is also the name of a module of Python or of a library, which is taken instead; rename {own}"


def load_named(name: str) -> object:
    """Import an object, also from the current folder. Raises NotFound.

    The module runs its own code and can do anything. If it raises an exception, the message has the class and the line.
    It has the text too if the exception is one of ours.
    """
    module_name, _, path = name.partition(":")
    if not module_name or not path:
        raise NotFound("must be package.module:name")
    if os.getcwd() not in sys.path:  # noqa: PTH109 - sys.path has texts
        sys.path.insert(0, os.getcwd())  # noqa: PTH109
    try:
        found: object = importlib.import_module(module_name)
    except Exception as error:  # noqa: BLE001 - the module can do anything
        raise not_imported(error, module_name) from None
    try:
        for part in path.split("."):
            found = getattr(found, part)
    except AttributeError:
        raise NotFound(f"cannot be imported: {shadowed(module_name) or f'{module_name} has no {part}'}") from None
    except Exception as error:  # noqa: BLE001 - so can its `__getattr__`
        raise not_imported(error, module_name) from None
    return found


def not_imported(error: Exception, module_name: str = "") -> NotFound:
    """Describe the failure of an import, without the text of an exception that is not ours."""
    if isinstance(error, ModuleNotFoundError) and error.name:
        problem = shadowed(module_name) or f"there is no module {error.name}; it is searched in the current folder too"
        itself = f"{module_name}.".startswith(f"{error.name}.")
        return NotFound(f"cannot be imported: {problem}", None if itself else error)
    # The traceback of a SyntaxError has no line of the module.
    line = f"{error.filename}:{error.lineno}" if isinstance(error, SyntaxError) and error.filename else line_of(error)
    said = f": {text}" if (text := own_text(error)) else ""
    if not said and isinstance(error, ImportError) and error.name:
        said = f": the module {error.name} lacks a name, is in a circular import, or cannot be loaded"
    return NotFound(f"cannot be imported: {class_name(error)} at {line}{said}", error)
