"""Compile SQLAlchemy Core statements once, and send them as text with values.

SQLAlchemy defines the tables and the SQL, and the lane has the connection. Frequent statements are compiled when their
module is imported. After that, a call only joins strings. SQLAlchemy does not convert the results: rows have the types
of the driver (BOOLEAN is 0 or 1, DATETIME is in UTC without a time zone).

MySQL and OceanBase get the same text, except for clauses that lock rows. A statement with such a clause is compiled for
each of them, so write it with SQLAlchemy.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final, TypeAlias
from weakref import WeakKeyDictionary

from sqlalchemy import and_, bindparam, func, null, union_all
from sqlalchemy.dialects.mysql.aiomysql import MySQLDialect_aiomysql
from sqlalchemy.dialects.mysql.mysqldb import MySQLCompiler_mysqldb

from orbit.mysql.literals import Plain, literal

if TYPE_CHECKING:
    from sqlalchemy import BindParameter, ColumnElement, Select, Table
    from sqlalchemy.sql.base import Executable
    from sqlalchemy.sql.compiler import SQLCompiler

Parameter: TypeAlias = Plain | Sequence[Plain]
"""A value, or a non-empty sequence of values for an IN list."""


class _Compiler(MySQLCompiler_mysqldb):
    locks = False

    def for_update_clause(self, select: Any, **kw: Any) -> str:
        self.locks = True
        # MySQL refuses OF and NOWAIT after the old words, and SQLAlchemy 2.0.31 has no option for the new ones.
        return super().for_update_clause(select, **kw).replace("LOCK IN SHARE MODE", "FOR SHARE")


class _OceanBaseCompiler(MySQLCompiler_mysqldb):
    """OceanBase has no shared lock on a row, and no OF: it locks all tables in FROM, but none in a scalar subquery."""

    def for_update_clause(self, select: Any, **_: Any) -> str:
        asked = select._for_update_arg  # noqa: SLF001 - as in SQLAlchemy's own dialects
        # A shared lock must not be skipped because of others who only wanted to share it.
        skip = asked.skip_locked and not asked.read
        return " FOR UPDATE" + (" NOWAIT" if asked.nowait else " SKIP LOCKED" if skip else "")


class _Dialect(MySQLDialect_aiomysql):
    """The dialect for MySQL with our session settings, which SQLAlchemy would otherwise read from a server."""

    supports_statement_cache = True
    server_version_info = (8, 4, 0)
    supports_for_update_of = True
    statement_compiler = _Compiler
    _requires_alias_for_on_duplicate_key = True
    _support_default_function = True
    _support_float_cast = True
    _backslash_escapes = False


class _OceanBaseDialect(_Dialect):
    supports_statement_cache = True
    statement_compiler = _OceanBaseCompiler  # type: ignore[assignment]


DIALECT: Final = _Dialect(paramstyle="format")
_OCEANBASE: Final = _OceanBaseDialect(paramstyle="format")
_NOTHING: Final[Mapping[str, Any]] = MappingProxyType({})
_PARAMETER: Final = re.compile(r"\$(\w+)")


@dataclass(frozen=True, slots=True)
class Statement:
    """SQL text with a `%s` for each of `names`, in order. A percent sign is written as `%%`.

    `constants` are values from the definition of the statement; a call can override them. `converters` are the
    conversions of the column types. For example, BOOLEAN refuses "yes". `oceanbase_text` replaces `text` there.
    """

    text: str
    names: tuple[str, ...] = ()
    constants: Mapping[str, Parameter] = field(default_factory=lambda: _NOTHING, repr=False)
    converters: Mapping[str, Callable[[Any], Any]] = field(default_factory=lambda: _NOTHING, repr=False)
    oceanbase_text: str | None = field(default=None, repr=False)

    def sql(self, parameters: Mapping[str, Parameter] = _NOTHING, *, oceanbase: bool = False) -> bytes:
        """Return the statement with its values, for a session with NO_BACKSLASH_ESCAPES.

        Raises TypeError for a missing or unknown parameter or a wrong type, and Unsendable for a value that cannot be
        written as a literal.
        """
        values = {**self.constants, **parameters}
        wanted = set(self.names)
        if values.keys() != wanted:
            missing, unknown = sorted(wanted - values.keys()), sorted(values.keys() - wanted)
            raise TypeError(f"statement parameters: missing {missing}, unknown {unknown}")
        text = self.oceanbase_text if oceanbase and self.oceanbase_text else self.text
        return (text % tuple(self._rendered(name, values[name]) for name in self.names)).encode()

    def _rendered(self, name: str, value: Parameter) -> str:
        convert = self.converters.get(name)
        if isinstance(value, str | bytes) or not isinstance(value, Sequence):
            return literal(convert(value) if convert else value)
        if not value:
            raise TypeError(f"statement parameters: {name} is an empty list")
        return ", ".join(literal(convert(item) if convert else item) for item in value)


@dataclass(frozen=True, slots=True)
class Written:
    """A statement that already has its values. `write` returns the text when it is sent."""

    write: Callable[[], str] = field(repr=False)

    def sql(self, parameters: Mapping[str, Parameter] = _NOTHING, *, oceanbase: bool = False) -> bytes:
        """Return the text. Raises TypeError, also if there are parameters, and Unsendable."""
        if parameters:
            raise TypeError("the statement already has its values")
        return self.write().encode()


def with_names(text: str) -> Statement:
    """Return a statement whose parameters are written as `$name`."""
    return Statement(_PARAMETER.sub("%s", text), tuple(_PARAMETER.findall(text)))


def compile_statement(executable: Executable) -> Statement:
    """Compile a Core statement for a lane. DDL compiles to a statement without parameters."""
    compile_for: Any = executable.compile  # type: ignore[attr-defined]  # - Executable does not declare it
    statement = _statement(compiled := compile_for(dialect=DIALECT))
    if getattr(compiled, "locks", False):
        return replace(statement, oceanbase_text=_statement(compile_for(dialect=_OCEANBASE)).text)
    return statement


def _statement(compiled: SQLCompiler) -> Statement:
    names = tuple(getattr(compiled, "positiontup", None) or ())
    text = str(compiled)
    constants: dict[str, Parameter] = {}
    converters: dict[str, Callable[[Any], Any]] = {}
    for name in names:
        bind = compiled.binds[name]
        # For an IN list or a literal_execute value, SQLAlchemy writes a placeholder that it would replace at execution.
        text = text.replace(f"__[POSTCOMPILE_{name}]", "%s")
        if not bind.required:
            constants[name] = bind.effective_value
        convert = bind.type.dialect_impl(DIALECT).bind_processor(DIALECT)
        if convert is not None:
            converters[name] = convert
    return Statement(text, names, MappingProxyType(constants), MappingProxyType(converters))


Source: TypeAlias = "Statement | Written | Executable"
"""The kinds of statements that can be sent."""


def bound(table: Table, *names: str) -> dict[str, BindParameter[Any]]:
    """Return a parameter for each of these columns, with the name of the column. For the values of INSERT and SET."""
    return {name: bindparam(name, type_=table.c[name].type, required=True) for name in names}


def same(table: Table, *names: str) -> ColumnElement[bool]:
    """Return the condition that each of these columns equals the parameter with its name, to find a row by its key."""
    return and_(*(table.c[name] == parameter for name, parameter in bound(table, *names).items()))


def compile_whole(query: Select[Any]) -> Statement:
    """Compile a query for `Transaction.fetch_whole`. Its result has one more row, with the number of rows.

    Both parts see the same data, because they are one statement. The query must not have GROUP BY, ORDER BY or LIMIT.
    """
    count = query.with_only_columns(*(null() for _ in query.selected_columns), func.count(), maintain_column_froms=True)
    return compile_statement(union_all(query.add_columns(null()), count))


_COMPILED: WeakKeyDictionary[Executable, Statement] = WeakKeyDictionary()


def statement_of(source: Source) -> Statement | Written:
    """Compile a Core statement if necessary. The result is kept while the Core object exists."""
    if isinstance(source, Statement | Written):
        return source
    statement = _COMPILED.get(source)
    if statement is None:
        statement = _COMPILED[source] = compile_statement(source)
    return statement
