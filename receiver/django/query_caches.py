"""Let a handler read from MySQL instead of django-cachalot or django-cacheops. Its writes still invalidate them.

A call's turn ends with its COMMIT, but a cache only drops the old rows after that. So the next call could get one of
them, and write it back.
"""

from __future__ import annotations

import sys


def bypass_query_caches(alias: str) -> None:
    """Call this inside the call's `atomic` block, in the thread and the context that read. It lasts as long as they."""
    if (cachalot := sys.modules.get("cachalot.api")) is not None:
        cachalot.LOCAL_STORAGE.cachalot_enabled = False  # as `cachalot_disabled` does
    if (cacheops := sys.modules.get("cacheops.transaction")) is not None and cacheops.transaction_states[alias]:
        cacheops.transaction_states[alias].mark_dirty()  # as a transaction's first write does
