"""Read the settings of a server, and compare them with the rules of its profile."""

from __future__ import annotations

import logging
import os
import re
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from orbit.mysql.checks.profiles import (
    IDENTIFYING,
    LOG_FILTER,
    OCEANBASE,
    OLDEST_MYSQL,
    PROFILES,
    Profile,
    Rule,
    profile_of,
)
from orbit.mysql.connection.session import READ_VERSION
from orbit.mysql.statement import Statement

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction

WAIVE_VARIABLE: Final = "ORBIT_MYSQL_WAIVE"

_MIB: Final = 1024 * 1024
_log: Final = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Problem:
    """One wrong setting: its name, its value, and the needed value."""

    variable: str
    found: str
    needed: str
    reason: str = ""
    advice: str = ""

    def __str__(self) -> str:
        return f"{self.variable} is {self.found}, needed: {self.needed}"


ServerFacts = Mapping[str, str]
"""The settings of a server by name, with the values as texts. Settings that it does not have are absent."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Requirements:
    """The requirements of a program."""

    version: tuple[int, int, int] = OLDEST_MYSQL
    max_allowed_packet: int = 4 * _MIB
    """An event has up to 512 KiB. As a literal it can have twice this size, and the statement has other columns too."""
    connection_memory_limit: int = 16 * _MIB
    """The server closes a connection that uses more memory than this. It needs several copies of a large statement."""
    takes_writes: bool = True
    platform: bool = False
    """Orbit also needs named locks, and AUTO_INCREMENT numbers in order."""


_RULES: Final = {rule.variable: rule for profile in PROFILES for rule in profile.rules}
_WAIVABLE: Final = tuple(name for name, rule in _RULES.items() if rule.harmless_if)
_SIZES: Final = ("max_allowed_packet", "connection_memory_limit")

JUDGED: Final = ("version", "version_comment", *_SIZES, "read_only", "super_read_only", *_RULES)
"""The names of the settings to check."""

# SHOW, because not every server has performance_schema.
_FACTS: Final = (
    Statement("SHOW GLOBAL VARIABLES WHERE Variable_name IN (%s)", ("names",), {"names": (*JUDGED, *IDENTIFYING)}),
    Statement("SHOW GLOBAL STATUS LIKE 'Innodb_redo_log_enabled'"),
    Statement("SHOW SESSION VARIABLES WHERE Variable_name IN ('sql_log_bin', 'wsrep_on')"),
)
_PREPARES: Final = Statement("SHOW SESSION STATUS LIKE 'Handler_prepare'")
_PARAMETER: Final = Statement("SHOW PARAMETERS LIKE %s", ("name",))
# This changes nothing, but fails like GET_LOCK through a proxy that cannot keep a named lock.
_TRY_NAMED_LOCKS: Final = Statement("DO RELEASE_LOCK('orbit-never-taken')")


async def read_facts(transaction: Transaction) -> ServerFacts:
    """Read the settings. This needs no privileges. Raises StatementFailed."""
    facts: dict[str, str] = {}
    for statement in _FACTS:
        facts |= {str(name): str(value) for name, value in await transaction.fetch(statement)}
    if profile_of(facts) is OCEANBASE:
        for name in (rule.variable for rule in OCEANBASE.rules):
            # One row for each server. Name, type and value follow columns that differ between editions.
            rows = await transaction.fetch(_PARAMETER, {"name": name})
            if values := {str(row[row.index(name) + 2]).title() for row in rows}:
                facts[name] = " and ".join(sorted(values))
    return facts


async def read_version(transaction: Transaction) -> str:
    """Return what the server calls itself. Raises StatementFailed."""
    ((version,),) = await transaction.fetch(Statement(READ_VERSION))
    return str(version)


async def check_settings(transaction: Transaction, requirements: Requirements) -> list[Problem]:
    """Return the wrong settings, and warn of those that the environment waives. Raises StatementFailed."""
    facts = await read_facts(transaction)
    if requirements.platform and profile_of(facts) is OCEANBASE:
        await transaction.execute(_TRY_NAMED_LOCKS)
    return waive(judge(facts, requirements), os.environ.get(WAIVE_VARIABLE, ""))


async def check_logged(transaction: Transaction, change_row: Callable[[], Awaitable[object]]) -> list[Problem]:
    """Return a problem if a filter keeps the database out of the binary log. Raises StatementFailed.

    MySQL only prepares a change if both InnoDB and the binary log take part in it. It counts that for each statement,
    so the transaction may be rolled back. It must have written before, or a proxy could still change its session.
    """
    if transaction.is_oceanbase:
        return []
    before = await transaction.fetch(_PREPARES)
    await change_row()
    if await transaction.fetch(_PREPARES) != before or is_waived(LOG_FILTER.variable):
        return []
    facts = await read_facts(transaction)
    profile = profile_of(facts)
    # `check_settings` reports a binary log that is off altogether.
    if LOG_FILTER not in profile.rules or "OFF" in {facts.get("log_bin"), facts.get("sql_log_bin")}:
        return []
    found = "one that excludes this database"
    return [Problem(LOG_FILTER.variable, found, LOG_FILTER.needed, LOG_FILTER.reason, _advice(profile, LOG_FILTER))]


def is_waived(variable: str) -> bool:
    return variable in _split(os.environ.get(WAIVE_VARIABLE, ""))


def waive(problems: Sequence[Problem], names: str) -> list[Problem]:
    """Return the problems without the named ones, with a warning for each name. A wrong name is a problem itself."""
    left = list(problems)
    for name in _split(names):
        if name in _WAIVABLE:
            rule = _RULES[name]
            _log.warning("%s: %s is not checked; unless %s, %s", WAIVE_VARIABLE, name, rule.harmless_if, rule.reason)
            left = [problem for problem in left if problem.variable != name]
        else:
            left.append(Problem(WAIVE_VARIABLE, name, " or ".join(_WAIVABLE), advice="remove this name"))
    return left


def _split(names: str) -> list[str]:
    return names.lower().replace(",", " ").split()


def explain(problems: Iterable[Problem]) -> str:
    """Return the problems as one line, each with its reason and advice."""
    return "; ".join(
        f"{problem} ({notes})" if (notes := "; ".join(filter(None, (problem.reason, problem.advice)))) else str(problem)
        for problem in problems
    )


def judge(facts: ServerFacts, requirements: Requirements) -> list[Problem]:
    """Return all settings that do not meet the requirements. No I/O."""
    profile = profile_of(facts)
    rules = [rule for rule in profile.rules if requirements.platform or not rule.only_platform]
    rules += [_size(profile, name, getattr(requirements, name)) for name in _SIZES]
    if requirements.takes_writes:
        name = "super_read_only" if facts.get("super_read_only") == "ON" else "read_only"
        advice = "connect to the server that takes writes, or " + profile.to_set.format(name="read_only", value="OFF")
        rules.append(Rule(name, "OFF", "the server refuses all changes", advice))
    problems = []
    if needed := _other_product(profile, facts, requirements):
        advice = "upgrade the server, or use another one"
        problems.append(Problem("version", facts.get("version", "absent"), needed, advice=advice))
    for rule in rules:
        found = facts.get(rule.variable)
        if not _fits(rule, found):
            shown = "absent" if found is None else found or "empty"
            problems.append(Problem(rule.variable, shown, rule.needed, rule.reason, _advice(profile, rule)))
    return problems


def _fits(rule: Rule, found: str | None) -> bool:
    if found is None:
        return rule.may_be_absent
    return found == rule.needed if rule.fits is None else rule.fits(found)


def _advice(profile: Profile, rule: Rule) -> str:
    name = rule.variable
    advice = profile.switches.get(name) or rule.advice or profile.to_set.format(name=name, value=rule.needed)
    return f"{advice}; or, if {rule.harmless_if}, set {WAIVE_VARIABLE}={name}" if rule.harmless_if else advice


def _size(profile: Profile, name: str, least: int) -> Rule:
    advice = profile.to_set.format(name=name, value=max(least, 64 * _MIB))
    reason = "the server refuses large events"
    return Rule(name, f"at least {least}", reason, advice, lambda found: int(found) >= least, may_be_absent=True)


def _other_product(profile: Profile, facts: ServerFacts, requirements: Requirements) -> str | None:
    mysql = "MySQL {}.{}.{} or newer".format(*requirements.version)
    if profile.refused:
        return f"{mysql}; {profile.name} {profile.refused}"
    numbers = re.search(r"\d+(\.\d+)+", facts.get("version_comment" if profile.version else "version", ""))
    if numbers and tuple(map(int, numbers[0].split("."))) >= (profile.version or requirements.version):
        return None
    return "{} {}.{} or newer".format(profile.name, *profile.version) if profile.version else mysql
