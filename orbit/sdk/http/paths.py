"""The parts of URLs. A caller's id is checked before it becomes one."""

from orbit.protocol.errors import InvalidValue
from orbit.protocol.json.typed import typed_id
from orbit.sdk.errors import InvalidRequest


def checked_id(value: str, name: str) -> str:
    """Return the id as Orbit writes it. Raises InvalidRequest."""
    try:
        return typed_id(value, name)
    except InvalidValue as error:
        raise InvalidRequest(str(error)) from None


def path_of(kind: str, value: str) -> str:
    """Return the path of a task, queue or subscription. Raises InvalidRequest."""
    return f"/v1/{kind}s/{checked_id(value, f'{kind}_id')}"


def query_of(**given: str | int | None) -> dict[str, str]:
    """Return the parameters that have a value."""
    return {name: str(value) for name, value in given.items() if value is not None}
