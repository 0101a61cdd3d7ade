"""Ids as arguments of commands."""

from __future__ import annotations

import click

from orbit.protocol.celery import parse_celery_id
from orbit.protocol.errors import InvalidValue
from orbit.protocol.json.typed import typed_id


class IdArgument(click.ParamType):  # type: ignore[type-arg]  # - click 8.1 takes no subscript
    """An id of 32 hexadecimal digits."""

    name = "id"

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Check the id, or end the command with a message."""
        try:
            return typed_id(value, "id")
        except InvalidValue as error:
            self.fail(error.reason, param, ctx)


class TaskIdArgument(click.ParamType):  # type: ignore[type-arg]  # - click 8.1 takes no subscript
    """Orbit's or Celery's id of a task. Only `orbit.sdk.task_ids` can tell which one it is."""

    name = "id"

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Check the id, or end the command with a message."""
        try:
            return parse_celery_id(value.strip())
        except InvalidValue as error:
            self.fail(error.reason, param, ctx)
