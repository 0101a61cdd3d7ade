"""Constants that link an idempotency key to the new task that has taken the place of its first one. No I/O.

That happens in two ways. An operator's retry makes a new task with the same key. The work of a hand-back is sent as a
new task under a new key, so the old key goes along in a label; see `receiver.exactly_once.resubmission`. In both cases,
the old key's row in the outbox then gets the id of the new task, its *successor*. So `task.result`, and tasks that wait
for the key, see the successor's outcome.

The other constants are values of the column `reason` of a submitted row. Each says why the stored state of the row's
task is not its real outcome. Stored rows have these texts, so they may not change.
"""

from typing import Final

RESUBMITTED_KEY_LABEL: Final = "resubmitted_key"

RESUBMITTED: Final = "its result was resubmitted as an ordinary task, which has not ended yet"
UNFOLLOWED: Final = "its result was resubmitted as an ordinary task, whose labels had no room for this key"
RESULT_DISCARDED: Final = "its result was discarded"
