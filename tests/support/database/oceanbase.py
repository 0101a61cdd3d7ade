"""`make test-oceanbase`: install seekdb, and run tests of the receiver and the platform with both databases there.

Arguments replace the choice of tests. A receiver's test creates its tables, which takes seekdb a second, so not all are
chosen. Of the platform's, those are left out that read MySQL's plans or counters.
It is also a plugin of pytest for the run of the chosen tests.
"""

from __future__ import annotations

import re
import subprocess
import sys
from traceback import walk_stack

import pytest
from _pytest.mark.expression import Expression

from orbit.mysql.statement import statement_of
from orbit.mysql.transaction import Transaction
from tests.support.checkout import ROOT
from tests.support.database.seekdb_server import installed

_RECEIVER = "tests/integration/receiver"
_SERVER = "tests/integration/server"
CHOSEN = {
    # First, because the named locks of the connections that later tests cut last for another minute.
    f"{_SERVER}/test_lookout.py": "not one_statement",
    "tests/faults/commit/test_attempts.py": "test",
    # There, a lost session holds up its whole queue, and a transaction has other statements for the proxy to count.
    "tests/faults/commit/test_platform.py": "not dark_link and not connection_was_lost",
    "tests/faults/commit/test_recovery.py": "test",
    "tests/faults/process/test_backlog_node_killed.py": "survives_a_killed_node",
    f"{_SERVER}/records/test_ledger.py": "not by_its_index",
    f"{_SERVER}/records/test_unmigrated.py": "test",
    f"{_SERVER}/services/workers/test_claim.py": "not by_their_indexes",
    f"{_SERVER}/services/workers/test_commands.py": "test",
    f"{_SERVER}/services/workers/test_contention.py": "not keeps_the_locks",
    f"{_SERVER}/services/workers/test_expiry.py": "test",
    f"{_SERVER}/services/workers/test_groups.py": "not few_statements",
    f"{_SERVER}/services/workers/test_queue_names.py": "not cost_the_list and not adds_no_reads",
    f"{_SERVER}/services/workers/test_search.py": "not their_indexes",
    f"{_SERVER}/services/events/test_delays.py": "test",
    f"{_SERVER}/services/events/test_deliveries.py": "not eight_statements",
    f"{_SERVER}/services/events/test_subscriptions.py": "test",
    f"{_SERVER}/services/tasks/test_cancel.py": "test",
    f"{_SERVER}/services/tasks/test_causes.py": "test",
    f"{_SERVER}/services/tasks/test_celery.py": "not their_indexes",
    f"{_SERVER}/services/tasks/test_recovery.py": "not sorts_nothing",
    f"{_SERVER}/services/tasks/test_search.py": "test",
    # There, schedules wait for a locked queue.
    f"{_SERVER}/services/test_schedule_service.py": "not locked_queue",
    f"{_SERVER}/services/test_retention.py": "test",
    f"{_SERVER}/services/test_sums.py": "test",
    f"{_SERVER}/web/http/test_queues.py": "test",
    f"{_SERVER}/web/pages/test_figures.py": "test",
    f"{_SERVER}/web/pages/test_views.py": "not whole_table",
    f"{_SERVER}/run/test_monitor.py": "not whole_table",
    "tests/faults/commit/test_store.py": "rst-0 or under_eight or never_reached or is_held or held_longer",
    "tests/faults/database/test_fence.py": "between_the_tables or real_dump",
    f"{_RECEIVER}/inbox/test_apply.py": "grouped and (at_once or racers or other_content or 250_kib)",
    f"{_RECEIVER}/setup/test_probe.py": "no_answer",
    f"{_RECEIVER}/quarantine/test_rows.py": "refused_again or stays_discarded",
    f"{_RECEIVER}/test_handler.py": "handled_once or rolls_back or others_hold or consumer_calls",
    f"{_RECEIVER}/test_handler_sql.py": "with_sqlalchemy or lost_connection",
    f"{_RECEIVER}/test_handler_failures.py": "keeps_no_locks",
    f"{_RECEIVER}/outbox/test_statement.py": "any_session or last_row or TRADITIONAL or commits_with_its_event",
    f"{_RECEIVER}/outbox/test_relay.py": "share_a_backlog or open_transactions",
    f"{_RECEIVER}/app/test_keys.py": "whatever_the_options or order_of_members or payload_is_refused",
    f"{_RECEIVER}/celery/test_backend.py": "chord",
    f"{_RECEIVER}/dashboard/test_pages.py": "can_be_repaired or wrong_input",
    f"{_RECEIVER}/flows/test_checks.py": "not edited_row",
    # The others ask MySQL's performance_schema who waits for a lock, or update a changed row in REPEATABLE READ.
    f"{_RECEIVER}/flows/test_races.py": "does_not_wait and COMMITTED or cancellation or replay or lost_commit",
    f"{_RECEIVER}/commands/test_outbox.py": "until_it_is_retried",
    f"{_RECEIVER}/test_demo.py": "every_printed_field",
    f"{_RECEIVER}/check_oceanbase.py": "test",
    f"{_RECEIVER}/commands/test_replay.py": "added_later",
    f"{_RECEIVER}/commands/test_status.py": "it_asks",
    f"{_RECEIVER}/commands/test_verify.py": "damage_is_named",
    f"{_SERVER}/check_oceanbase.py": "test",
}
"""Files, each with an expression for pytest's -k. A long test must be named."""

SENT: dict[str, str] = {}
"""An example of each statement that the platform has sent in this process, for a test of their plans."""


def pytest_configure() -> None:
    render = Transaction._sql

    def noting(self, statement, parameters):
        sql = render(self, statement, parameters)
        text = getattr(statement_of(statement), "text", sql[:40])
        if text not in SENT and any("/orbit/server/" in frame.f_code.co_filename for frame, _ in walk_stack(None)):
            SENT[text] = sql.decode()
        return sql

    Transaction._sql = noting


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Keep the chosen tests of each file. One expression for all files would confuse those with the same name."""

    def is_chosen(item: pytest.Item) -> bool:
        words = CHOSEN.get(str(item.path.relative_to(ROOT)), "test")
        if words.startswith(("test", "not ")) and item.get_closest_marker("long"):
            return False
        return Expression.compile(words).evaluate(lambda word, **_: word in item.name)

    _refuse_unused_words(items)
    items[:] = filter(is_chosen, items)


def _refuse_unused_words(items: list[pytest.Item]) -> None:
    """Refuse a word that chooses nothing. Otherwise, a test that is renamed or moved would leave this run unnoticed."""
    for path, words in CHOSEN.items():
        names = [item.name for item in items if item.path == ROOT / path]
        for word in sorted(set(re.findall(r"[\w-]+", words)) - {"and", "or", "not"}):
            if names and not any(word in name for name in names):
                raise pytest.UsageError(f"{path} has no test for {word!r}; correct CHOSEN in {__name__}")


def main() -> int:
    options = [f"--seekdb={installed()}", "-p", "tests.support.database.oceanbase"]
    tests = sys.argv[1:] or CHOSEN
    return subprocess.call([sys.executable, "-m", "pytest", *options, *tests], cwd=ROOT)


if __name__ == "__main__":
    sys.exit(main())
