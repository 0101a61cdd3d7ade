"""Records which fields of the Pydantic models in a return value of `once` were never set. No I/O.

Pydantic takes every field that is in the JSON as set. So without this record, `model_dump(exclude_unset=True)` would
omit the defaults in the first attempt, but include them in a later one. Leaving these fields out of the JSON would not
do, because a default can have another value in the next attempt.
"""

from __future__ import annotations

from typing import Any, Final, TypeAlias

from orbit.protocol.json.hints import is_model
from receiver.receipts.comparison import parts_of

Tree: TypeAlias = dict[str, Any]
"""The unset fields of a value and of its parts, such as `{"": ["note"], ".address": {"": ["zip"]}}`.

The key `_OWN_FIELDS` has the value's own unset fields. Each other key is the path of a part that has any.
"""
_OWN_FIELDS: Final = ""


def unset_fields(original: Any, loaded: Any) -> Tree:
    """Return the fields that are set in `loaded`, the value as read back from its JSON, but not in `original`."""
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
    if is_model(type(value)):
        value.model_fields_set.difference_update(tree.get(_OWN_FIELDS, ()))
    for path, part in _parts_by_path(value).items():
        if path in tree:
            mark_unset(part, tree[path])


def _parts_by_path(value: object) -> dict[str, Any]:
    if isinstance(value, set | frozenset):
        return {}  # its order differs between processes
    return {f".{key}": part for key, part in parts_of(value).items()}
