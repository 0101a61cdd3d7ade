"""Which task a key stands for after a person has repaired it. No I/O.

A person's retry has the key of its task. A result that is resubmitted sends its work under a new key, so the old one
goes along in a label. In both cases, the key's row comes to name the successor, for `task.result` and for joins.

The `reason` of a submitted row says why its task's view is not its end. Stored rows have these texts, so they may not
change.
"""

from typing import Final

RESUBMITTED_KEY_LABEL: Final = "resubmitted_key"

RESUBMITTED: Final = "its result was resubmitted as an ordinary task, which has not ended yet"
UNFOLLOWED: Final = "its result was resubmitted as an ordinary task, whose labels had no room for this key"
RESULT_DISCARDED: Final = "its result was discarded"
