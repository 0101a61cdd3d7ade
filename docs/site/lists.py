"""Generate the tables that stand inside written pages.

Each replaces a line that ends with a mark such as `<!-- site:runner_codes -->`. The rest of that line tells readers
outside the site where the code has the same facts.
"""

import ast
import inspect
import re
from collections.abc import Callable, Iterable
from itertools import pairwise

from orbit.mysql.checks.profiles import OCEANBASE, profile_of
from orbit.sdk.runner.outcome import REASONS
from receiver.repair.verify.rules import Problem

MARK = re.compile(r"^.*<!-- site:(\w+) -->$", re.MULTILINE)


def insert(page: str) -> str:
    """Return the page with a table in place of each marked line. Raise KeyError for an unknown name."""
    return MARK.sub(lambda mark: TABLES[mark[1]](), page)


def _mysql_rules() -> str:
    rows = []
    for profile in (profile_of({}), OCEANBASE):
        for rule in profile.rules:
            needed = rule.needed + (", where it exists" if rule.may_be_absent else "")
            server = f"{profile.name}, only for Orbit" if rule.only_platform else profile.name
            waiver = f"if {rule.harmless_if}" if rule.harmless_if else "no"
            rows.append((f"`{rule.variable}`", server, needed, rule.reason, waiver))
    return _table(("setting", "on", "must be", "otherwise", "can be waived"), rows)


def _verify_problems() -> str:
    # Python keeps no docstring of an enum's member, so read the source.
    (definition,) = ast.parse(inspect.getsource(Problem)).body
    rows = []
    for member, docstring in pairwise(ast.iter_child_nodes(definition)):
        match member, docstring:
            case ast.Assign(value=ast.Constant(name)), ast.Expr(ast.Constant(meaning)):
                rows.append((f"`{name!s}`", str(meaning)))
    return _table(("problem", "meaning"), rows)


def _runner_codes() -> str:
    return _table(("error code", "reason"), [(f"`{code}`", reason) for code, reason in REASONS.items()])


def _table(header: tuple[str, ...], rows: Iterable[tuple[str, ...]]) -> str:
    return "\n".join(f"| {' | '.join(cells)} |" for cells in [header, ("---",) * len(header), *rows])


TABLES: dict[str, Callable[[], str]] = {
    "mysql_rules": _mysql_rules,
    "runner_codes": _runner_codes,
    "verify_problems": _verify_problems,
}
