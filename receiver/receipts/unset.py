"""Records which fields of the Pydantic models in a return value of `once` were never set. No I/O.

`values` stores this beside the value, and applies it when it reads the value back.

A model that is read from its whole JSON takes every field as set, so `exclude_unset` would keep the defaults. JSON
without those fields would not do, because a default can be another one in the next attempt.
"""

from __future__ import annotations

from typing import Any, Final, TypeAlias

from orbit.protocol.json.hints import is_model
from receiver.receipts.comparison import parts_of

Tree: TypeAlias = dict[str, Any]
"""The names of a model's unset fields under `_OWN_FIELDS`, and a subtree for each part that has any, under its path."""
_OWN_FIELDS: Final = ""


def unset_fields(original: Any, loaded: Any) -> Tree:
    """Return the fields that are set in `loaded`, but not in `original`."""
    loaded_parts = _parts_by_path(loaded)
    subtrees = {
        path: unset_fields(part, loaded_parts[path])
        for path, part in _parts_by_path(original).items()
        if path in loaded_parts
    }
    tree: Tree = {path: branch for path, branch in subtrees.items() if branch}
    are_models = is_model(type(original)) and is_model(type(loaded))
    if are_models and (names := loaded.model_fields_set - original.model_fields_set):
        tree[_OWN_FIELDS] = sorted(names)
    return tree


def mark_unset(value: Any, tree: Tree) -> None:
    """Mark the fields in `tree` as unset again, in a value that has been read back."""
    if is_model(type(value)):
        value.model_fields_set.difference_update(tree.get(_OWN_FIELDS, ()))
    for path, part in _parts_by_path(value).items():
        if path in tree:
            mark_unset(part, tree[path])


def _parts_by_path(value: object) -> dict[str, Any]:
    """Return the fields, items or entries of a value, each under a path such as `.name` or `.0`."""
    if isinstance(value, set | frozenset):
        return {}  # its order differs between processes
    return {f".{key}": part for key, part in parts_of(value).items()}
