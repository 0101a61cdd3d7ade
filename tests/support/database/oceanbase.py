"""`make test-oceanbase`: install seekdb, and run the receiver's tests on it. The platform stays on MySQL.

Arguments replace the choice of tests. Each test creates its tables, which takes seekdb a second, so not all are chosen.
It is also a plugin of pytest for the run of the chosen tests.
"""

from __future__ import annotations

import re
import subprocess
import sys

import pytest

from tests.support.checkout import ROOT

VERSION = "1.4.0.post1"

_RECEIVER = "tests/integration/receiver"
CHOSEN = {
    "tests/faults/commit/test_store.py": "rst-0 or under_eight or never_reached or is_held or held_longer",
    f"{_RECEIVER}/inbox/test_apply.py": "grouped and (at_once or racers or other_content or 250_kib)",
    f"{_RECEIVER}/setup/test_probe.py": "no_answer",
    f"{_RECEIVER}/quarantine/test_rows.py": "refused_again or stays_discarded",
    f"{_RECEIVER}/test_handler.py": "handled_once or rolls_back or others_hold or consumer_calls",
    f"{_RECEIVER}/test_handler_sql.py": "with_sqlalchemy or lost_connection",
    f"{_RECEIVER}/test_handler_failures.py": "keeps_no_locks",
    f"{_RECEIVER}/outbox/test_statement.py": "any_session or last_row or TRADITIONAL or commits_with_its_event",
    f"{_RECEIVER}/outbox/test_relay.py": "share_a_backlog or open_transactions",
    f"{_RECEIVER}/app/test_keys.py": "whatever_the_options or order_of_members or payload_is_refused",
    f"{_RECEIVER}/commands/test_outbox.py": "until_it_is_retried",
    f"{_RECEIVER}/test_demo.py": "every_printed_field",
    f"{_RECEIVER}/check_oceanbase.py": "test",
    f"{_RECEIVER}/commands/test_replay.py": "added_later",
    f"{_RECEIVER}/commands/test_status.py": "it_asks",
    f"{_RECEIVER}/commands/test_verify.py": "damage_is_named",
}
"""Files, each with an expression for pytest's -k."""


def pytest_collection_finish(session: pytest.Session) -> None:
    """Refuse a word that chooses nothing. Otherwise, a test that is renamed or moved would leave this run unnoticed."""
    for path, words in CHOSEN.items():
        names = [item.name for item in session.items if item.path == ROOT / path]
        for word in sorted(set(re.findall(r"[\w-]+", words)) - {"and", "or"}):
            if not any(word in name for name in names):
                raise pytest.UsageError(f"{path} has no test for {word!r}; correct CHOSEN in {__name__}")


def main() -> int:
    folder = ROOT / ".cache" / f"seekdb-{VERSION}"
    program = folder / "pylibseekdb/seekdb"
    if not program.exists():
        install = [sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--upgrade", "--target", folder]
        subprocess.run([*install, f"pylibseekdb=={VERSION}"], check=True)
    names = " or ".join(f"({path.rpartition('/')[2]} and ({words}))" for path, words in CHOSEN.items())
    tests = sys.argv[1:] or [*CHOSEN, "-k", names, "-p", "tests.support.database.oceanbase"]
    return subprocess.call([sys.executable, "-m", "pytest", f"--seekdb={program}", *tests], cwd=ROOT)


if __name__ == "__main__":
    sys.exit(main())
