"""List the public names of modules for mkdocstrings.

Rendering a whole module would begin with its docstring, which describes its internals.
"""

import importlib

RECEIVER = (
    "receiver",
    "receiver.outbox",
    "receiver.celery",
    "receiver.django",
    "receiver.django.outbox",
    "receiver.testing",
)
SDK = ("orbit.sdk", "orbit.sdk.sync", "orbit.sdk.testing", "orbit.sandbox")


def render(modules: tuple[str, ...]) -> str:
    """Return Markdown with a section for each module, and a directive for each name in its `__all__`."""
    blocks = []
    for module in modules:
        blocks.append(f"## {module}")
        paths = [f"{module}.{name}" for name in importlib.import_module(module).__all__]
        blocks += [f"::: {path}" for path in paths if path not in modules]
    return "\n\n".join(blocks)
