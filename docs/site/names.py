"""Generate the reference of the Python API from the signatures and docstrings of the public names.

griffe reads the source without importing it, so the text is the same with every version of Python. A module's own
docstring is left out, because it describes the module's internals.
"""

from collections.abc import Iterator
from functools import cache
from pathlib import Path

import griffe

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

_ROOT = Path(__file__).parents[2]
_LINE_LENGTH = 100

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
    """Return Markdown with a section for each module, and one for each of its public names."""
    blocks = []
    for module in modules:
        blocks.append(f"## {module}")
        paths = [f"{module}.{name}" for name in _NAMES.get(module) or _source()[module].exports]
        if module == "receiver":
            paths.insert(paths.index("receiver.App") + 1, _TASK)
        for path in paths:
            if path not in modules:
                blocks += _section(path)
    return "\n\n".join(filter(None, blocks))


@cache
def _source() -> griffe.ModulesCollection:
    loader = griffe.GriffeLoader(search_paths=[_ROOT], allow_inspection=False)
    for package in ("orbit", "receiver"):
        loader.load(package)
    return loader.modules_collection


def _section(path: str) -> Iterator[str]:
    name = path.rpartition(".")[2]
    definition = _resolved(_source()[path])
    yield f"### {path}"
    yield _code(_declaration(name, definition))
    yield _docstring(definition)
    if not isinstance(definition, griffe.Class):
        return
    members = definition.all_members
    public = _MEMBERS.get(path, [member for member in members if not member.startswith("_")])
    resolved = {member: _resolved(members[member]) for member in public}
    attributes = {member: value for member, value in resolved.items() if isinstance(value, griffe.Attribute)}
    yield "\n".join(_list_item(member, attribute) for member, attribute in attributes.items())
    for member, method in resolved.items():
        if member not in attributes:
            yield f"#### {name}.{member}"
            yield _code(_declaration(member, method))
            yield _docstring(method)


def _resolved(member: griffe.Object | griffe.Alias) -> griffe.Object:
    return member.final_target if isinstance(member, griffe.Alias) else member


def _declaration(name: str, definition: griffe.Object) -> str:
    match definition:
        case griffe.Function():
            keyword = "async def" if "async" in definition.labels else "def"
            return "\n".join(
                _signature(f"{keyword} {name}", variant) for variant in definition.overloads or [definition]
            )
        case griffe.Class():
            bases = ", ".join(map(str, definition.bases))
            heading = f"class {name}({bases})" if bases else f"class {name}"
            constructor = definition.all_members.get("__init__")
            if constructor is None or not isinstance(function := _resolved(constructor), griffe.Function):
                return heading
            return f"{heading}\n{_signature(name, function)}".removesuffix(" -> None")
        case griffe.Attribute():
            return _attribute(name, definition)
        case _:
            raise TypeError(f"{definition.path} is not a class, a function or a value")


def _signature(start: str, function: griffe.Function) -> str:
    """Write it on one line if that fits, and otherwise with a line for each parameter."""
    parameters = list(_parameters(function))
    end = "" if function.returns is None else f" -> {function.returns}"
    line = f"{start}({', '.join(parameters)}){end}"
    if len(line) <= _LINE_LENGTH:
        return line
    return "\n".join([f"{start}(", *(f"    {parameter}," for parameter in parameters), f"){end}"])


def _parameters(function: griffe.Function) -> Iterator[str]:
    kinds = griffe.ParameterKind
    stars: dict[griffe.ParameterKind | None, str] = {kinds.var_positional: "*", kinds.var_keyword: "**"}
    previous = None
    for parameter in function.parameters:
        if parameter.name in ("self", "cls"):
            continue
        kind = parameter.kind
        if previous is kinds.positional_only and kind is not previous:
            yield "/"
        if kind is kinds.keyword_only and previous not in (kinds.keyword_only, kinds.var_positional):
            yield "*"
        annotation = "" if parameter.annotation is None else f": {parameter.annotation}"
        default = "" if parameter.default is None or kind in stars else f" = {parameter.default}"
        yield f"{stars.get(kind, '')}{parameter.name}{annotation}{default}"
        previous = kind
    if previous is kinds.positional_only:
        yield "/"


def _attribute(name: str, attribute: griffe.Attribute) -> str:
    annotation = "" if attribute.annotation is None else f": {attribute.annotation}"
    # What `__init__` assigns is an expression of its own variables, which tells a reader nothing.
    has_value = attribute.value is not None and not attribute.labels.isdisjoint({"class-attribute", "module-attribute"})
    return f"{name}{annotation} = {attribute.value}" if has_value else f"{name}{annotation}"


def _list_item(name: str, attribute: griffe.Attribute) -> str:
    item = f"- `{_attribute(name, attribute)}`"
    text = " ".join(_docstring(attribute).split())
    return f"{item}: {text}" if text else item


def _docstring(definition: griffe.Object) -> str:
    return definition.docstring.value if definition.docstring else ""


def _code(text: str) -> str:
    return f"```text\n{text}\n```"
