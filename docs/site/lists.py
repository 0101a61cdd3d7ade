"""Generate the lists that are committed in the manual's pages, so that they can be read without the site.

Each page has one list, between the lines `START` and `END`.
"""

import ast
import inspect
from collections.abc import Callable, Iterable
from functools import partial
from itertools import pairwise
from pathlib import Path

from docs.site import commands, log_events, metrics, names
from orbit.mysql.checks.profiles import OCEANBASE, profile_of
from orbit.sdk.runner.outcome import REASONS
from receiver.core.repair.verify.rules import Problem

COMMAND = "python -m docs.site"
START = f"<!-- made by {COMMAND} -->"
END = "<!-- end -->"
FOLDER = Path(__file__).parents[1] / "reference"


def outdated() -> dict[Path, str]:
    """Return the new text of each page whose list differs from the code. Raise ValueError if a page lacks a mark."""
    texts = {FOLDER / name: _updated(name) for name in PAGES}
    return {page: text for page, text in texts.items() if text != page.read_text("utf-8")}


def _updated(name: str) -> str:
    before, _, rest = (FOLDER / name).read_text("utf-8").partition(START)
    _, end, after = rest.partition(END)
    if not end:
        raise ValueError(f"{name} needs the lines {START} and {END}")
    return f"{before}{START}\n\n{PAGES[name]().strip()}\n\n{END}{after}"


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


PAGES: dict[str, Callable[[], str]] = {
    "api.md": partial(names.render, names.RECEIVER),
    "api-sdk.md": partial(names.render, names.SDK),
    "cli.md": commands.render,
    "log-events.md": log_events.render,
    "metrics-list.md": metrics.render,
    "mysql-rules.md": _mysql_rules,
    "sdk.md": _runner_codes,
    "stored-events.md": _verify_problems,
}
