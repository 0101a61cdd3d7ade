"""Finds the mutants of a module, and puts a switch for each into its source.

A mutant disables one `if` or `elif`, or drops one call that is a statement. All are in the source at once, so that no
file changes between runs. Line numbers stay as they are.
"""

import ast
from dataclasses import dataclass
from pathlib import Path

CORE = "receiver/core"


@dataclass(frozen=True)
class Mutant:
    number: int
    path: Path
    line: int
    change: str
    runs_once: bool
    """It runs at the import or behind a cache, so it can also affect the tests that come after the one that ran it."""

    @property
    def package(self):
        return self.path.relative_to(CORE).parts[0]

    def __str__(self):
        return f"{self.path}:{self.line}: {self.change}"


def instrument_packages(root, packages):
    """Rewrite the packages under `root`, and return their mutants."""
    mutants = []
    for package in packages:
        for path in sorted((root / CORE / package).rglob("*.py")):
            source, found = instrument(path.read_text(), path.relative_to(root), first_number=len(mutants))
            path.write_text(source)
            mutants += found
    return mutants


def instrument(source, path, first_number=0):
    """Return the source with its switches, which call `is_intact(number)`, and its mutants."""
    mutants, insertions = [], []
    for number, (statement, runs_once) in enumerate(_mutable(ast.parse(source), runs_once=True), first_number):
        if isinstance(statement, ast.If):
            # The condition still runs, because it may bind a name. The switch is only asked if the condition holds.
            node, change = statement.test, f"disable `if {ast.unparse(statement.test)}`"
            before, after = "(", f") and is_intact({number})"
        else:
            node, change = statement, f"drop `{ast.unparse(statement)}`"
            before, after = f"is_intact({number}) and (", ")"
        insertions += [(node.lineno, node.col_offset, before), (node.end_lineno, node.end_col_offset, after)]
        mutants.append(Mutant(number, path, statement.lineno, change, runs_once))

    lines = source.encode().splitlines(keepends=True)  # the columns count bytes
    for line, column, text in sorted(insertions, reverse=True):
        lines[line - 1] = lines[line - 1][:column] + text.encode() + lines[line - 1][column:]
    return b"".join(lines).decode(), mutants


def _mutable(node, runs_once):
    if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
        runs_once = any(ast.unparse(decorator) == "cache" for decorator in node.decorator_list)
    if _is_call(node) or (isinstance(node, ast.If) and ast.unparse(node.test) != "TYPE_CHECKING"):
        yield node, runs_once
    for child in ast.iter_child_nodes(node):
        yield from _mutable(child, runs_once)


def _is_call(node):
    return isinstance(node, ast.Expr) and isinstance(node.value, ast.Call | ast.Await)
