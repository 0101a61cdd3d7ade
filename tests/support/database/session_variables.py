"""What each session variable of MySQL could change here, if `orbit.mysql.connection.session` does not set it.

This covers MySQL 8.0 to 9.7. Add a new variable here with the reason why all its values are harmless, or to
the list of what each connection sets, or to what `orbit.mysql.checks` refuses.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from pymysql.err import MySQLError

from orbit.mysql.checks.server import JUDGED
from orbit.sandbox.mysql.server import admin_cursor

if TYPE_CHECKING:
    from orbit.mysql.dsn import DSN

_PLAN = "changes how a query is executed, not its result"
_MEMORY = "memory and speed"
_LOG = "what is logged and shown to the administrator"
_REPLICATION = "changes what replicas get, not what is committed here"
_DDL = "speed and memory of DDL"
_ABSENT = "about something that this project does not use: "
_OWN = "begins with the same value in every session, and only the session itself changes it"
_TRACKED = "told to clients that ask for it; the drivers do not"

HARMLESS: Final = {
    "auto_increment_increment": "leaves gaps between numbers, which do not matter",
    "auto_increment_offset": "as auto_increment_increment",
    "big_tables": _MEMORY,
    "binlog_direct_non_transactional_updates": _REPLICATION,
    "binlog_row_image": _REPLICATION,
    "binlog_row_value_options": _REPLICATION,
    "binlog_rows_query_log_events": _REPLICATION,
    "binlog_transaction_compression": _REPLICATION,
    "binlog_transaction_compression_level_zstd": _REPLICATION,
    "bulk_insert_buffer_size": _ABSENT + "MyISAM tables",
    "character_set_connection": "set with collation_connection",
    "character_set_database": "the database's own; tables and columns name theirs",
    "character_set_filesystem": _ABSENT + "names of files in SQL",
    "character_set_server": "for new databases, which this project does not create",
    "collation_database": "as character_set_database",
    "collation_server": "as character_set_server",
    "connection_memory_chunk_size": _LOG,
    "default_collation_for_utf8mb4": "tables and columns name their collation",
    "default_table_encryption": "for new databases, which this project does not create",
    "default_tmp_storage_engine": _ABSENT + "temporary tables",
    "enable_cascade_triggers": _ABSENT + "foreign keys and triggers",
    "enable_secondary_engine_statistics": _PLAN,
    "end_markers_in_json": _ABSENT + "EXPLAIN",
    "eq_range_index_dive_limit": _PLAN,
    "error_count": _OWN,
    "explain_format": _ABSENT + "EXPLAIN",
    "explain_json_format_version": _ABSENT + "EXPLAIN",
    "explicit_defaults_for_timestamp": _ABSENT + "TIMESTAMP columns",
    "external_table_secondary_storage_engine": _ABSENT + "external tables",
    "external_table_storage_engine": _ABSENT + "external tables",
    "external_user": _OWN,
    "generated_random_password_length": _ABSENT + "generated passwords",
    "global_connection_memory_tracking": _LOG,
    "gtid_next": _OWN,
    "gtid_owned": _OWN,
    "histogram_generation_max_mem_size": _MEMORY,
    "identity": _OWN,
    "immediate_server_version": _OWN,
    "information_schema_stats_expiry": "about row counts and sizes, which this project does not read",
    "innodb_ddl_buffer_size": _DDL,
    "innodb_ddl_threads": _DDL,
    "innodb_ft_enable_stopword": _ABSENT + "full-text indexes",
    "innodb_ft_user_stopword_table": _ABSENT + "full-text indexes",
    "innodb_parallel_read_threads": _MEMORY,
    "innodb_strict_mode": "about options of tables that no table here has",
    "innodb_table_locks": _ABSENT + "LOCK TABLES",
    "innodb_tmpdir": _DDL,
    "insert_id": _OWN,
    "interactive_timeout": "for clients that say they are interactive; wait_timeout is set after it",
    "internal_tmp_mem_storage_engine": _MEMORY,
    "join_buffer_size": _MEMORY,
    "keep_files_on_create": _ABSENT + "MyISAM tables",
    "last_insert_id": _OWN,
    "lc_messages": "the language of errors; the code only uses their numbers",
    "long_query_time": _LOG,
    "low_priority_updates": _ABSENT + "engines that lock whole tables",
    "max_delayed_threads": _ABSENT + "INSERT DELAYED",
    "max_error_count": "how many warnings are kept; errors are still reported",
    "max_heap_table_size": _MEMORY,
    "max_insert_delayed_threads": _ABSENT + "INSERT DELAYED",
    "max_join_size": "sql_big_selects lifts it",
    "max_length_for_sort_data": _MEMORY,
    "max_points_in_geometry": _ABSENT + "geometry",
    "max_seeks_for_key": _PLAN,
    "max_sp_recursion_depth": _ABSENT + "stored procedures",
    "max_user_connections": "refuses a login with error 1226; the program waits and tries again",
    "min_examined_row_limit": _LOG,
    "myisam_repair_threads": _ABSENT + "MyISAM tables",
    "myisam_sort_buffer_size": _ABSENT + "MyISAM tables",
    "myisam_stats_method": _ABSENT + "MyISAM tables",
    "net_buffer_length": _MEMORY,
    "net_retry_count": "how often an interrupted read is tried again",
    "new": _ABSENT + "the partitioning of NDB tables",
    "old_alter_table": _DDL,
    "optimizer_max_subgraph_pairs": _PLAN,
    "optimizer_prune_level": _PLAN,
    "optimizer_search_depth": _PLAN,
    "optimizer_switch": _PLAN,
    "optimizer_trace": _LOG,
    "optimizer_trace_features": _LOG,
    "optimizer_trace_limit": _LOG,
    "optimizer_trace_max_mem_size": _LOG,
    "optimizer_trace_offset": _LOG,
    "original_commit_timestamp": _OWN,
    "original_server_version": _OWN,
    "parser_max_mem_size": "its lowest value, 10 MB, is enough for the largest statement; a test says so",
    "preload_buffer_size": _ABSENT + "MyISAM tables",
    "print_identified_with_as_hex": _ABSENT + "SHOW CREATE USER",
    "profiling": _LOG,
    "profiling_history_size": _LOG,
    "proxy_user": _OWN,
    "pseudo_replica_mode": _OWN,
    "pseudo_slave_mode": _OWN,
    "pseudo_thread_id": _OWN,
    "query_alloc_block_size": _MEMORY,
    "query_prealloc_size": _MEMORY,
    "rand_seed1": _OWN,
    "rand_seed2": _OWN,
    "range_alloc_block_size": _MEMORY,
    "range_optimizer_max_mem_size": _PLAN,
    "rbr_exec_mode": _REPLICATION,
    "read_buffer_size": _MEMORY,
    "read_rnd_buffer_size": _MEMORY,
    "require_row_format": _OWN,
    "restrict_fk_on_non_standard_key": _ABSENT + "foreign keys",
    "resultset_metadata": _OWN,
    "secondary_engine_cost_threshold": _PLAN,
    "select_into_buffer_size": _ABSENT + "SELECT INTO OUTFILE",
    "select_into_disk_sync": _ABSENT + "SELECT INTO OUTFILE",
    "select_into_disk_sync_delay": _ABSENT + "SELECT INTO OUTFILE",
    "session_track_gtids": _TRACKED,
    "session_track_schema": _TRACKED,
    "session_track_state_change": _TRACKED,
    "session_track_system_variables": _TRACKED,
    "session_track_transaction_info": _TRACKED,
    "set_operations_buffer_size": _MEMORY,
    "show_create_table_skip_secondary_engine": _ABSENT + "SHOW CREATE TABLE",
    "show_create_table_verbosity": _ABSENT + "SHOW CREATE TABLE",
    "show_gipk_in_create_table_and_information_schema": "about tables without a primary key, and every table has one",
    "show_old_temporals": _ABSENT + "time columns from before MySQL 5.6",
    "sort_buffer_size": _MEMORY,
    "sql_buffer_result": _MEMORY,
    "sql_generate_invisible_primary_key": "about tables without a primary key, and every table has one",
    "sql_log_off": _LOG,
    "sql_notes": _LOG,
    "sql_quote_show_create": _ABSENT + "SHOW CREATE TABLE",
    "sql_require_primary_key": "every table has one",
    "sql_warnings": "adds a line of text to the answer to an INSERT",
    "statement_id": _OWN,
    "terminology_use_previous": _LOG,
    "timestamp": _OWN,
    "tmp_table_size": _MEMORY,
    "transaction_alloc_block_size": _MEMORY,
    "transaction_allow_batching": _ABSENT + "NDB tables",
    "transaction_prealloc_size": _MEMORY,
    "transaction_write_set_extraction": _REPLICATION,
    "updatable_views_with_limit": _ABSENT + "SQL views",
    "use_secondary_engine": _OWN,
    "warning_count": _OWN,
    "xa_detach_on_prepare": _ABSENT + "XA transactions",
}

_WORST: Final = {
    "max_join_size": "1",
    "block_encryption_mode": "aes-256-ofb",
    "binlog_row_image": "MINIMAL",
    "binlog_row_value_options": "PARTIAL_JSON",
    "character_set_client": "latin1",
    "character_set_connection": "latin1",
    "character_set_database": "latin1",
    "character_set_results": "latin1",
    "character_set_server": "latin1",
    "collation_connection": "latin1_swedish_ci",
    "completion_type": "RELEASE",
    "default_collation_for_utf8mb4": "utf8mb4_general_ci",
    "default_storage_engine": "MyISAM",
    "group_replication_consistency": "EVENTUAL",
    "internal_tmp_mem_storage_engine": "MEMORY",
    "lc_messages": "de_DE",
    "lc_time_names": "ja_JP",
    "max_execution_time": "1",
    "optimizer_trace": "enabled=on",
    "session_track_gtids": "ALL_GTIDS",
    "session_track_system_variables": "*",
    "session_track_transaction_info": "CHARACTERISTICS",
    "sql_select_limit": "1",
    "sql_mode": "ANSI_QUOTES,PIPES_AS_CONCAT,IGNORE_SPACE,HIGH_NOT_PRECEDENCE,PAD_CHAR_TO_FULL_LENGTH,"
    "NO_UNSIGNED_SUBTRACTION,NO_AUTO_VALUE_ON_ZERO,REAL_AS_FLOAT,TIME_TRUNCATE_FRACTIONAL",
    "time_zone": "+09:00",
    "transaction_isolation": "SERIALIZABLE",
    "updatable_views_with_limit": "NO",
    # Short enough to fail if they are not replaced, and long enough for a login on a busy machine.
    "interactive_timeout": "5",
    "net_read_timeout": "5",
    "net_write_timeout": "5",
    "wait_timeout": "5",
}
"""Values for variables whose worst value is not the lowest number or the opposite of ON or OFF."""

_READ_ONLY: Final = 1238


def names(server: DSN) -> set[str]:
    """Every session variable of the server itself. Those of optional plugins and of components are left out."""
    with admin_cursor(server) as cursor:
        cursor.execute(
            "SELECT PLUGIN_NAME FROM information_schema.PLUGINS"
            " WHERE LOAD_OPTION <> 'FORCE' OR PLUGIN_LIBRARY IS NOT NULL"
        )
        # MySQL names them `plugin_variable` and `component.variable`.
        prefixes = tuple(f"{plugin.lower()}_" for (plugin,) in cursor.fetchall())
        cursor.execute(
            "SELECT VARIABLE_NAME FROM performance_schema.variables_by_thread WHERE THREAD_ID = PS_CURRENT_THREAD_ID()"
        )
        return {name for (name,) in cursor.fetchall() if not name.startswith(prefixes) and "." not in name}


def worsen(server: DSN) -> dict[str, str]:
    """Set the global value of every session variable to its worst value, for all sessions that begin after this.

    Leave out the variables that are checked at start-up. Return the values by name.
    """
    found = names(server) - set(JUDGED)
    with admin_cursor(server) as cursor:
        cursor.execute(
            "SELECT VARIABLE_NAME, VARIABLE_VALUE, MIN_VALUE, MAX_VALUE FROM performance_schema.global_variables"
            " JOIN performance_schema.variables_info USING (VARIABLE_NAME)"
        )
        worst = {name: _worst(name, *values) for name, *values in cursor.fetchall() if name in found}
        chosen = {name: value for name, value in worst.items() if value is not None}
        for name, value in list(chosen.items()):
            try:
                # MySQL refuses a quoted number if the variable is a number.
                cursor.execute(f"SET GLOBAL {name} = " + (value if value.lstrip("-").isdigit() else f"'{value}'"))
            except MySQLError as error:
                if error.args[0] != _READ_ONLY:
                    raise
                del chosen[name]
        # MySQL runs this in each session of an ordinary account before the first statement.
        cursor.execute("SET GLOBAL init_connect = 'SET NAMES latin1, SESSION sql_select_limit = 1'")
    return chosen


def _worst(name: str, value: str, lowest: str, highest: str) -> str | None:
    if name in _WORST:
        return _WORST[name]
    if value in {"ON", "OFF"}:
        return "OFF" if value == "ON" else "ON"
    return lowest if lowest != highest else None
