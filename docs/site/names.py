"""List the public names of modules for mkdocstrings.

Rendering a whole module would begin with its docstring, which describes its internals.
"""

import importlib
import json

RECEIVER = (
    "receiver",
    "receiver.outbox",
    "receiver.celery",
    "receiver.dashboard",
    "receiver.django",
    "receiver.django.outbox",
    "receiver.django.tasks",
    "receiver.testing",
)
SDK = ("orbit.sdk", "orbit.sdk.sync", "orbit.sdk.testing", "orbit.sandbox", "orbit.sandbox.pytest_plugin")

_NAMES = {
    "receiver.django.tasks": ["Backend", "OutcomeUnknown", "Aborted"],
    "orbit.sandbox.pytest_plugin": ["orbit_environ", "orbit_sandbox"],
}
"""The public names of the modules without `__all__`."""

_TASK = "receiver.app.task.Task"
"""Not exported, but users get one from `App.task`."""

_MEMBERS: dict[str, list[str]] = {
    "receiver.App": ["task", "queues"],
    _TASK: ["submit", "statement", "on_success", "on_failure", "result", "aresult", "cancel", "acancel"],
    "receiver.celery.Backend": [],
    "receiver.celery.Transport": [],
    "receiver.django.tasks.Backend": [],
}
"""The other members of these classes are called by our own packages, Celery or Django, not by users."""


def render(modules: tuple[str, ...]) -> str:
    """Return Markdown with a section for each module, and a directive for each of its public names."""
    blocks = []
    for module in modules:
        blocks.append(f"## {module}")
        public = _NAMES.get(module) or importlib.import_module(module).__all__
        paths = [f"{module}.{name}" for name in public]
        if module == "receiver":
            paths.insert(paths.index("receiver.App") + 1, _TASK)
        blocks += [_directive(path) for path in paths if path not in modules]
    return "\n\n".join(blocks)


def _directive(path: str) -> str:
    options = {"members": _MEMBERS[path]} if path in _MEMBERS else {"inherited_members": True}
    return f"::: {path}\n    options: {json.dumps(options)}"
