"""Handlers for tests of the order of results. A result's key is `PARCEL:STATE`."""

import os
import time

from receiver import Router

TABLE = "CREATE TABLE parcels (name VARCHAR(40) PRIMARY KEY, states TEXT NOT NULL)"
results = Router()


@results.on("parcel", *os.environ.get("FURTHER_TYPES", "").split())
def track(transaction, event):
    name, state = event.key.split(":")
    transaction.execute(
        "INSERT INTO parcels VALUES (:name, :state) ON DUPLICATE KEY UPDATE states = CONCAT(states, ' ', :state)",
        {"name": name, "state": state},
    )


@results.on("named")
def track_with_name(transaction, event):
    transaction.lock(event.key.split(":")[0])
    track(transaction, event)


@results.on("slow")
def track_slowly(transaction, event):
    time.sleep(float(os.environ.get("SLOW_S", "0")))
    track(transaction, event)


@results.on("query")
def track_after_query(transaction, event):
    track(transaction, event)
    if "ENDLESS" in os.environ:
        transaction.fetch("SELECT BENCHMARK(1e15, SHA2('endless', 256))")
