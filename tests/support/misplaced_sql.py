"""A check of `make lint`: SQL on the receiver's tables belongs in the folder `records` of the core or a feature.

It reads the source, and tells SQL from sentences by its keywords, which we write in capitals.
"""

from __future__ import annotations

import ast
import re
import sys
from pathlib import Path

PACKAGE = Path(__file__).resolve().parents[2] / "receiver"
OWNERS = ("*/records/**/*.py", "core/inbox/statements.py")

_TABLE = r"(?:0_)?receiver_\w+"
_FORMATTED = r"(?:\{|%s|%\(|$)"
_SQL = re.compile(
    rf"""
      \b(?:FROM|JOIN|STRAIGHT_JOIN|INTO|UPDATE|TABLE|TRUNCATE|EXISTS|ON)\s+`?{_TABLE}
    | \b{_TABLE}`?\s+(?:AS|WHERE|SET|FORCE)\b  # a fragment that begins with the table
    | \b(?:FROM|JOIN|STRAIGHT_JOIN|INTO|TABLE|TRUNCATE)\s+`?{_FORMATTED}  # this could be any table
    | ^\s*UPDATE\s+`?{_FORMATTED}
    | ^\s*SELECT\s.*[\w)*}}]\s\{{  # the FROM may be in an imported fragment
    | \$scope\b
    """,
    re.VERBOSE,
)
_MODIFIERS = re.compile(r"/\*\+.*?\*/|\bIGNORE\b")
_BUILDERS = ("select", "insert", "update", "delete", "select_from", "join", "outerjoin", "alias")


def lines_with_sql(source: str) -> list[int]:
    """Return the lines at which a text or an SQLAlchemy expression uses one of the receiver's tables."""
    nodes = list(ast.walk(ast.parse(source)))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)}
    parts_of_f_strings = {part for node in nodes if isinstance(node, ast.JoinedStr) for part in node.values}
    aliases = {node.asname: node.name for node in nodes if isinstance(node, ast.alias) and node.asname}
    expressions = {node for node in nodes if isinstance(node, ast.expr)} - docstrings - parts_of_f_strings
    return sorted({node.lineno for node in expressions if _is_sql_text(node) or _builds_statement(node, aliases)})


def _is_sql_text(node: ast.expr) -> bool:
    if isinstance(node, ast.JoinedStr):
        text = "".join(str(part.value) if isinstance(part, ast.Constant) else "{}" for part in node.values)
    elif isinstance(node, ast.Constant) and isinstance(node.value, str):
        text = node.value
    else:
        return False
    return _SQL.search(_MODIFIERS.sub("", text)) is not None


def _builds_statement(node: ast.expr, aliases: dict[str, str]) -> bool:
    if isinstance(node, ast.Attribute) and node.attr in {"c", "columns", *_BUILDERS}:
        operands = [node.value]
    elif isinstance(node, ast.Call) and _name_of(node.func, aliases).lower().endswith(_BUILDERS):
        operands = node.args
    else:
        return False
    return any(re.fullmatch(_TABLE, _name_of(operand, aliases)) for operand in operands)


def _name_of(node: ast.expr, aliases: dict[str, str]) -> str:
    if isinstance(node, ast.Name):
        return aliases.get(node.id, node.id)
    return node.attr if isinstance(node, ast.Attribute) else ""


def main(package: Path = PACKAGE) -> int:
    """Print each place with misplaced SQL, and return the exit status."""
    places = [
        f"{path.relative_to(package.parent)}:{line}"
        for path in sorted(set(package.rglob("*.py")).difference(*map(package.glob, OWNERS)))
        for line in lines_with_sql(path.read_text(encoding="utf-8"))
    ]
    for place in places:
        sys.stdout.write(f"{place}: SQL on the receiver's tables belongs in a folder `records`\n")
    return 1 if places else 0


if __name__ == "__main__":
    sys.exit(main())
