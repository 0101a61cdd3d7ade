"""Judging what a server says about itself, without it."""

from __future__ import annotations

import pytest

from orbit.mysql.checks.server import Requirements, ServerFacts, explain, judge, waive

GOOD = {
    "version": "8.4.3",
    "version_comment": "MySQL Community Server - GPL",
    "innodb_flush_log_at_trx_commit": "1",
    "innodb_flush_method": "O_DIRECT",
    "Innodb_redo_log_enabled": "ON",
    "innodb_force_recovery": "0",
    "log_bin": "ON",
    "sql_log_bin": "ON",
    "sync_binlog": "1",
    "binlog_error_action": "ABORT_SERVER",
    "binlog_format": "ROW",
    "max_allowed_packet": "4194304",
    "connection_memory_limit": "18446744073709551615",
    "read_only": "OFF",
    "super_read_only": "OFF",
}


def _judged(facts: ServerFacts, requirements: Requirements | None = None) -> list[str]:
    return [str(problem) for problem in judge(facts, requirements or Requirements())]


def test_a_good_server_has_no_problem() -> None:
    assert _judged(GOOD) == []


@pytest.mark.parametrize(
    "version", ["8.0.28", "8.0.46-0ubuntu0.24.04.1", "8.4.0", "9.7.4-2", "10.0.1", "8.4.3-cluster"]
)
def test_versions_from_the_oldest_on_are_taken(version: str) -> None:
    assert _judged(GOOD | {"version": version}) == []


@pytest.mark.parametrize(
    ("changes", "problem"),
    [
        ({"version": "8.0.27"}, "version is 8.0.27, needed: MySQL 8.0.28 or newer"),
        ({"version": "5.7.44-log"}, "version is 5.7.44-log, needed: MySQL 8.0.28 or newer"),
        ({"version": "unknown"}, "version is unknown, needed: MySQL 8.0.28 or newer"),
        (
            {"version": "11.8.2-MariaDB"},
            "version is 11.8.2-MariaDB, needed: MySQL 8.0.28 or newer; MariaDB is another product",
        ),
        (
            {"version": "11.8.2", "version_comment": "mariadb.org binary"},
            "version is 11.8.2, needed: MySQL 8.0.28 or newer; MariaDB is another product",
        ),
        ({"innodb_flush_log_at_trx_commit": "2"}, "innodb_flush_log_at_trx_commit is 2, needed: 1"),
        ({"innodb_flush_log_at_trx_commit": "0"}, "innodb_flush_log_at_trx_commit is 0, needed: 1"),
        (
            {"innodb_flush_method": "nosync"},
            "innodb_flush_method is nosync, needed: one that flushes, such as O_DIRECT",
        ),
        ({"Innodb_redo_log_enabled": "OFF"}, "Innodb_redo_log_enabled is OFF, needed: ON"),
        (
            {"innodb_force_recovery": "1"},
            "innodb_force_recovery is 1, needed: 0 (repair or restore the data, then restart MySQL without it)",
        ),
        ({"log_bin": "OFF"}, "log_bin is OFF, needed: ON"),
        ({"sql_log_bin": "OFF"}, "sql_log_bin is OFF, needed: ON"),
        ({"sync_binlog": "0"}, "sync_binlog is 0, needed: 1"),
        ({"sync_binlog": "100"}, "sync_binlog is 100, needed: 1"),
        ({"binlog_error_action": "IGNORE_ERROR"}, "binlog_error_action is IGNORE_ERROR, needed: ABORT_SERVER"),
        ({"binlog_format": "STATEMENT"}, "binlog_format is STATEMENT, needed: ROW"),
        (
            {"rpl_semi_sync_source_wait_point": "AFTER_COMMIT"},
            "rpl_semi_sync_source_wait_point is AFTER_COMMIT, needed: AFTER_SYNC",
        ),
        (
            {"rpl_semi_sync_master_wait_point": "AFTER_COMMIT"},
            "rpl_semi_sync_master_wait_point is AFTER_COMMIT, needed: AFTER_SYNC",
        ),
        (
            {"group_replication_single_primary_mode": "OFF"},
            "group_replication_single_primary_mode is OFF, needed: ON",
        ),
        ({"group_replication_start_on_boot": "OFF"}, "group_replication_start_on_boot is OFF, needed: ON"),
        ({"max_allowed_packet": "4194303"}, "max_allowed_packet is 4194303, needed: at least 4194304"),
        ({"connection_memory_limit": "2097152"}, "connection_memory_limit is 2097152, needed: at least 16777216"),
        ({"read_only": "ON"}, "read_only is ON, needed: OFF"),
        ({"read_only": "ON", "super_read_only": "ON"}, "super_read_only is ON, needed: OFF"),
    ],
)
def test_one_wrong_setting_is_named(changes: dict[str, str], problem: str) -> None:
    assert _judged(GOOD | changes) == [problem]


@pytest.mark.parametrize(
    "changes",
    [
        {"binlog_format": "MIXED"},
        {"rpl_semi_sync_source_wait_point": "AFTER_SYNC"},
        {"innodb_flush_method": "fsync"},
        # Every session has a strict mode of its own.
        {"sql_mode": ""},
    ],
)
def test_settings_that_do_no_harm_are_taken(changes: dict[str, str]) -> None:
    assert _judged(GOOD | changes) == []


def test_all_problems_are_named_at_once() -> None:
    facts = GOOD | {"version": "8.0.1", "sync_binlog": "0", "max_allowed_packet": "1024"}
    assert [line.split()[0] for line in _judged(facts)] == ["version", "sync_binlog", "max_allowed_packet"]


def test_what_a_server_does_not_tell_is_refused_too() -> None:
    problems = _judged({})
    assert problems[0] == "version is absent, needed: MySQL 8.0.28 or newer"
    assert "log_bin is absent, needed: ON" in problems


@pytest.mark.parametrize(
    ("sign", "switch"),
    [
        ({"basedir": "/rdsdbbin/mysql-8.4.3.R1/"}, "--backup-retention-period"),
        ({"basedir": "/rdsdbbin/oscar/", "aurora_version": "8.4.7"}, "binlog_format"),
        ({"version": "8.4.3-google"}, "--enable-bin-log"),
    ],
)
def test_a_hosted_server_gets_its_providers_switch(sign: dict[str, str], switch: str) -> None:
    said = explain(judge(GOOD | sign | {"log_bin": "OFF", "sync_binlog": "0"}, Requirements()))
    assert switch in said
    assert "SET PERSIST" not in said


def test_aurora_3_is_judged_by_its_mysql_version_and_by_the_settings_that_apply_to_it() -> None:
    aurora = GOOD | {"version": "8.0.28", "aurora_version": "3.04.0", "innodb_flush_method": "nosync"}
    assert _judged(aurora) == []
    older = aurora | {"version": "8.0.26", "aurora_version": "3.03.1", "innodb_flush_log_at_trx_commit": "0"}
    assert [line.split()[0] for line in _judged(older)] == ["version", "innodb_flush_log_at_trx_commit"]


def test_only_named_rules_that_cannot_know_are_waived(caplog: pytest.LogCaptureFixture) -> None:
    wrong = {"sync_binlog": "0", "group_replication_start_on_boot": "OFF", "wsrep_on": "ON"}
    problems = judge(GOOD | wrong, Requirements())
    assert "ORBIT_MYSQL_WAIVE=wsrep_on" in explain(problems)
    left = waive(problems, "wsrep_on, sync_binlog")
    assert [one.variable for one in left] == ["sync_binlog", "group_replication_start_on_boot", "ORBIT_MYSQL_WAIVE"]
    (warning,) = caplog.messages
    assert "wsrep_on" in warning


def test_oceanbase_has_its_own_rules() -> None:
    facts = {
        "version": "5.7.25-OceanBase_CE-v4.3.5.3",
        "version_comment": "OceanBase_CE 4.3.5.3",
        "read_only": "OFF",
        "enable_early_lock_release": "False",
    }
    assert _judged(facts) == []
    assert _judged(facts, Requirements(platform=True)) == []
    assert len(_judged(facts | {"version_comment": "OceanBase 3.1.4", "enable_early_lock_release": "True"})) == 2


@pytest.mark.parametrize(("mode", "fits"), [("Order", True), ("Noorder", False), ("Noorder and Order", False)])
def test_only_the_platform_needs_oceanbase_to_number_in_order(mode: str, fits: bool) -> None:
    facts = {
        "version": "5.7.25-OceanBase_CE-v4.3.5.3",
        "version_comment": "OceanBase_CE 4.3.5.3",
        "read_only": "OFF",
        "enable_early_lock_release": "False",
        "default_auto_increment_mode": mode,
    }
    problems = judge(facts, Requirements(platform=True))
    assert [one.variable for one in problems] == ([] if fits else ["default_auto_increment_mode"])
    assert waive(problems, "default_auto_increment_mode") == []
    assert _judged(facts) == []


def test_a_reader_does_not_mind_a_read_only_server() -> None:
    facts = GOOD | {"read_only": "ON", "super_read_only": "ON"}
    assert _judged(facts, Requirements(takes_writes=False)) == []
