"""Beside `orbit dev --app shop_app.py`: place the order "old" and another. Print the results, and the first's task."""

import json
import os
import sys
import time

from shop_app import place, rows

from orbit.sdk.sync import OrbitClient

[key] = sys.argv[1:]
assert [place(5, one) for one in ("old", key)] == ["placed", "placed"]
deadline = time.monotonic() + 60
marked = "SELECT task_id FROM receiver_outbox WHERE operation_key = 'old' AND task_id IS NOT NULL"
# The relay marks a row after it has sent it, which can be later than the result.
while not (rows(f"SELECT 1 FROM results WHERE task_key = 'receipt-{key}'") and rows(marked)):
    assert time.monotonic() < deadline, "waited in vain for the receipt"
    time.sleep(0.05)
[(task_id,)] = rows(marked)
with OrbitClient.from_environment(os.environ) as client:
    result = client.task(task_id).result(timeout=60)
print(json.dumps({"results": sorted(rows("SELECT * FROM results")), "old": [task_id, result]}))
