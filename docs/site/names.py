"""List the public names of modules for mkdocstrings.

Rendering a whole module would begin with its docstring, which describes its internals.
"""

import importlib
import json

RECEIVER = (
    "receiver",
    "receiver.outbox",
    "receiver.celery",
    "receiver.django",
    "receiver.django.outbox",
    "receiver.testing",
)
SDK = ("orbit.sdk", "orbit.sdk.sync", "orbit.sdk.testing", "orbit.sandbox")

_TASK = "receiver.app.task.Task"
"""Not exported, but users get one from `App.task`."""

_MEMBERS: dict[str, list[str]] = {
    "receiver.App": ["task", "queues"],
    _TASK: ["submit", "statement", "on_success", "on_failure", "result", "aresult", "cancel", "acancel"],
    "receiver.celery.Backend": [],
    "receiver.celery.Transport": [],
}
"""The other members of these classes are called by our own packages or by Celery, not by users."""


def render(modules: tuple[str, ...]) -> str:
    """Return Markdown with a section for each module, and a directive for each name in its `__all__`."""
    blocks = []
    for module in modules:
        blocks.append(f"## {module}")
        paths = [f"{module}.{name}" for name in importlib.import_module(module).__all__]
        if module == "receiver":
            paths.insert(paths.index("receiver.App") + 1, _TASK)
        blocks += [_directive(path) for path in paths if path not in modules]
    return "\n\n".join(blocks)


def _directive(path: str) -> str:
    options = {"members": _MEMBERS[path]} if path in _MEMBERS else {"inherited_members": True}
    return f"::: {path}\n    options: {json.dumps(options)}"
