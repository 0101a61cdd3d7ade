"""Find an object of the user by its name, `package.module:name`."""

from __future__ import annotations

import importlib
import os
import sys
from pathlib import Path
from types import MethodType

from orbit.sdk.usercode.exceptions import class_name, line_of


class NotFound(Exception):
    """The name is wrong, or its module cannot be imported. The message is the end of a sentence about the name."""


def is_named(value: object, name: str) -> bool:
    """Return whether `package.module:name` is this object. It imports nothing, so that no code of the user runs."""
    module_name, _, path = name.partition(":")
    found: object = sys.modules.get(module_name)
    for part in path.split("."):
        found = getattr(found, part, None)
    return found is not None and (found is value or (isinstance(found, MethodType) and found == value))


def shadowed(module_name: str) -> str | None:
    """Return the problem if Python has taken another module for this name than that in the current folder."""
    top = module_name.partition(".")[0]
    if (module := sys.modules.get(top)) is None:
        return None
    own = Path(top) if "." in module_name else Path(f"{top}.py")
    places = (getattr(module, "__file__", None), *getattr(module, "__path__", ()))
    if not own.exists() or any(one and Path(one).resolve() == own.resolve() for one in places):
        return None
    return f"{top} is also the name of a module of Python or of a library, which is taken instead; rename {own}"


def load_named(name: str) -> object:
    """Import an object, also from the current folder. Raises NotFound.

    The module runs its own code and can do anything. If it raises an exception, the message has the class and the line.
    """
    module_name, _, path = name.partition(":")
    if not module_name or not path:
        raise NotFound("must be package.module:name")
    if os.getcwd() not in sys.path:  # noqa: PTH109 - sys.path has texts
        sys.path.insert(0, os.getcwd())  # noqa: PTH109
    try:
        found: object = importlib.import_module(module_name)
        for part in path.split("."):
            found = getattr(found, part)
    except ModuleNotFoundError as error:
        problem = shadowed(module_name) or f"there is no module {error.name}; it is searched in the current folder too"
    except AttributeError as error:
        problem = shadowed(module_name) or f"{module_name} has no {error.name}"
    except SyntaxError as error:  # its traceback has no line of the module
        problem = f"{class_name(error)} at {f'{error.filename}:{error.lineno}' if error.filename else line_of(error)}"
    except Exception as error:  # noqa: BLE001 - the module can do anything
        problem = f"{class_name(error)} at {line_of(error)}"
    else:
        return found
    raise NotFound(f"cannot be imported: {problem}")
