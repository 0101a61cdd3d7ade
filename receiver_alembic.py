"""A plugin that keeps Alembic's autogenerate from dropping the tables of the receiver and of an embedded Orbit.

Alembic loads it through an entry point, so `env.py` need not know of it. That happens in every process that imports
Alembic. So this module is outside of the package `receiver`, whose import installs hooks for Celery and Django.
"""

from __future__ import annotations

import sys
from types import ModuleType
from typing import TYPE_CHECKING

from alembic.util import DispatchPriority, PriorityDispatchResult

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from alembic.autogenerate.api import AutogenContext
    from alembic.runtime.plugins import Plugin
    from sqlalchemy import Inspector


def setup(plugin: Plugin) -> None:
    plugin.add_autogenerate_comparator(_hide_our_tables, "autogenerate", priority=DispatchPriority.FIRST)


def _hide_our_tables(context: AutogenContext, _operations: object) -> PriorityDispatchResult:
    """Hide those that the application's metadata lacks. With `receiver.metadata`, its revisions manage ours."""
    default_schema = context.inspector.default_schema_name
    described = {(table.schema or default_schema, table.name) for table in context.table_key_to_table.values()}

    def include_name(name: str | None, type_: str, parents: Mapping[str, str | None]) -> bool:
        if type_ != "table" or name is None:
            return True
        schema = parents["schema_name"]
        return (schema or default_schema, name) in described or not _is_ours(context.inspector, name, schema)

    # If the drops were removed afterwards instead, Alembic would still log "Detected removed table" for each.
    context._name_filters.append(include_name)  # noqa: SLF001 - it has no public way
    return PriorityDispatchResult.CONTINUE


def _is_ours(inspector: Inspector, name: str, schema: str | None) -> bool:
    """The name alone does not decide, because an application can have its own `receiver_messages` or `orbit_tasks`."""
    from orbit.protocol import embedded
    from receiver.core.records.schema import metadata

    if name in metadata.tables:
        columns = {column["name"] for column in inspector.get_columns(name, schema)}
        return columns.issuperset(metadata.tables[name].primary_key.columns.keys())
    return name in embedded.TABLES and not embedded.TELLTALE_TABLES.isdisjoint(inspector.get_table_names(schema))


class _IterableModule(ModuleType):
    """Alembic 1.18.0 to 1.20.0 iterate over what an entry point names. Later versions want a module."""

    def __iter__(self) -> Iterator[ModuleType]:
        yield self


sys.modules[__name__].__class__ = _IterableModule
