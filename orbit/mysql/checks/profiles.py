"""The kinds of servers, and the rules for the settings of each. No I/O.

A confirmed COMMIT must survive a crash. So must a transaction that another session can see, because the receiver
acknowledges an event that it finds in the inbox, and Orbit answers a request that it finds done, without their
own COMMIT. The needed values are MySQL's defaults.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Final

OLDEST_MYSQL: Final = (8, 0, 28)
"""`nox -s mysql` runs on exactly this release. It is the base of Aurora 3.04, which has long-term support."""

_RESTART: Final = "set it in the options file of the server, and restart the server"
_LOST: Final = "a crash can lose confirmed transactions"
_SEEN_EARLY: Final = "other sessions can see a transaction before it is durable"
_WRITERS: Final = "a row that is locked on one server can be changed on another"
_ONE_WRITER: Final = "all programs always write to the same server"


@dataclass(frozen=True, slots=True)
class Rule:
    """The value that one setting needs, and what can happen otherwise."""

    variable: str
    needed: str
    reason: str
    advice: str | None = None
    """For a server that its user runs. None: set the variable."""
    fits: Callable[[str], bool] | None = None
    """With None, only the needed value itself is accepted."""
    may_be_absent: bool = False
    harmless_if: str | None = None
    """What the server cannot tell us. Only a rule with such a condition can be waived."""
    only_platform: bool = False


LOG_FILTER: Final = Rule(
    "binlog_filter",
    "one that logs this database",
    _SEEN_EARLY,
    "remove binlog-ignore-db, or add the database to binlog-do-db, in the options file of the server, and restart it",
    may_be_absent=True,
    harmless_if="SHOW BINARY LOG STATUS lists no filter that excludes the database",
)
"""No server has this variable, and only an administrator can see the filters. `server.check_logged` tests for them."""

_MYSQL: Final = (
    Rule("innodb_flush_log_at_trx_commit", "1", _LOST),
    # Without a synced binary log, InnoDB shows a transaction first and writes its own log afterwards.
    Rule("log_bin", "ON", _SEEN_EARLY, "remove skip-log-bin from the options file of the server, and restart it"),
    Rule("sync_binlog", "1", _SEEN_EARLY),
    Rule("binlog_error_action", "ABORT_SERVER", "after an error, the server goes on without its binary log"),
    Rule(
        "sql_log_bin", "ON", _SEEN_EARLY, "something turns it off for this account, such as init_connect; remove that"
    ),
    LOG_FILTER,
    # The variables of a plugin only exist while it is loaded. This one has two names.
    Rule("rpl_semi_sync_source_wait_point", "AFTER_SYNC", _SEEN_EARLY, may_be_absent=True),
    Rule("rpl_semi_sync_master_wait_point", "AFTER_SYNC", _SEEN_EARLY, may_be_absent=True),
    Rule(
        "innodb_flush_method",
        "one that flushes, such as O_DIRECT",
        _LOST,
        _RESTART,
        lambda found: found.lower() not in {"nosync", "littlesync"},
        may_be_absent=True,
    ),
    Rule("Innodb_redo_log_enabled", "ON", _LOST, "run: ALTER INSTANCE ENABLE INNODB REDO_LOG", may_be_absent=True),
    Rule(
        "group_replication_single_primary_mode",
        "ON",
        _WRITERS,
        "run: SELECT group_replication_switch_to_single_primary_mode()",
        may_be_absent=True,
        harmless_if=_ONE_WRITER,
    ),
    Rule(
        "group_replication_start_on_boot",
        "ON",
        "a restarted server accepts writes that the group never gets",
        may_be_absent=True,
        harmless_if="a Kubernetes operator keeps restarted servers read-only",
    ),
    Rule("wsrep_on", "OFF", _WRITERS, "use a server outside Galera", may_be_absent=True, harmless_if=_ONE_WRITER),
    Rule(
        "binlog_format",
        "ROW",
        "InnoDB refuses changes at READ COMMITTED",
        fits=lambda found: found != "STATEMENT",
        may_be_absent=True,
    ),
    Rule(
        "innodb_force_recovery",
        "0 (repair or restore the data, then restart MySQL without it)",
        "InnoDB refuses all changes",
        _RESTART,
        lambda found: found == "0",
    ),
)


@dataclass(frozen=True, slots=True)
class Profile:
    """One kind of server. It is recognised by the pattern `sign` in the lines `name=value` of `IDENTIFYING`."""

    name: str
    sign: str
    rules: tuple[Rule, ...] = _MYSQL
    to_set: str = "run: SET PERSIST {name} = {value}"
    switches: Mapping[str, str] = field(default_factory=dict)
    """The provider's own way to change a variable, where it is not `to_set`."""
    version: tuple[int, ...] | None = None
    """The lowest version in `version_comment`, for a product whose numbers are not those of MySQL."""
    refused: str | None = None


IDENTIFYING: Final = ("version", "version_comment", "basedir", "aurora_version")

OCEANBASE: Final = Profile(
    "OceanBase",
    "^version=.*OceanBase",
    # A COMMIT waits for the log of a majority of replicas. The variables of InnoDB exist, but have no effect.
    (
        Rule(
            "enable_early_lock_release",
            "False",
            "a row can count as a duplicate before it is durable",
            "run: ALTER SYSTEM SET enable_early_lock_release = False",
            harmless_if="your version shows such a row to no SELECT until it is durable",
        ),
        # With NOORDER, each server numbers from a range of its own. A table takes the mode when it is created, and
        # seekdb has neither this parameter nor the table option.
        Rule(
            "default_auto_increment_mode",
            "Order",
            "deliveries are not numbered in order, so a receiver can overlook a lost result",
            "run: ALTER SYSTEM SET default_auto_increment_mode = 'order'",
            may_be_absent=True,
            harmless_if="the tables deliveries and audit have AUTO_INCREMENT_MODE = 'ORDER'",
            only_platform=True,
        ),
    ),
    to_set="run: SET GLOBAL {name} = {value}",
    version=(4, 3),
)

PROFILES: Final = (
    Profile("MariaDB", "^version.*MariaDB", refused="is another product"),
    Profile("TiDB", "^version=.*TiDB", refused="lacks the binary log and SKIP LOCKED"),
    Profile("Vitess", "^version=.*Vitess", refused="rejects NO_BACKSLASH_ESCAPES"),
    OCEANBASE,
    Profile(
        "Aurora",
        "^aurora_version=",
        # Aurora has no files to flush. Its manual lists this parameter among those that do not apply.
        # Its binary log is its own work too, so the test for a filter would prove nothing.
        tuple(rule for rule in _MYSQL if rule.variable not in {"innodb_flush_method", LOG_FILTER.variable}),
        to_set="set {name} to {value} in Aurora's DB cluster parameter group",
        switches={
            "log_bin": "set binlog_format to ROW in Aurora's DB cluster parameter group, and reboot the writer",
            "sync_binlog": "Aurora does not let you change it, so enable the binary log, and then ask AWS's support",
        },
    ),
    Profile(
        "RDS",
        "^basedir=/rdsdbbin/",
        to_set="set {name} to {value} in the DB parameter group of RDS",
        switches={"log_bin": "turn on automated backups: aws rds modify-db-instance --backup-retention-period 1"},
    ),
    Profile(
        "Cloud SQL",
        "^version=.*-google",
        to_set="set Cloud SQL's database flag {name} to {value}",
        switches={"log_bin": "turn on backups, and run: gcloud sql instances patch INSTANCE --enable-bin-log"},
    ),
    Profile("MySQL", ""),
)


def profile_of(facts: Mapping[str, str]) -> Profile:
    """Return the first profile that fits a server with these settings."""
    lines = "\n".join(f"{name}={facts[name]}" for name in IDENTIFYING if name in facts)
    return next(profile for profile in PROFILES if re.search(profile.sign, lines, re.IGNORECASE | re.MULTILINE))
