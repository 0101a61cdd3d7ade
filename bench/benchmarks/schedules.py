"""Schedules: `idle` with 10,000 of them, and 1,000 that are due together compared with submit_many for 1,000 tasks."""

from __future__ import annotations

import json
import time
from typing import TYPE_CHECKING

import httpx

from bench.benchmarks.idle import _watch
from bench.harness.rounds import Run, Sample, Side, limits
from bench.orbit import running_orbit
from bench.receiver import running_receiver
from orbit.sandbox.mysql.server import admin_cursor
from orbit.server.records.schedules import COLUMNS

if TYPE_CHECKING:
    from bench.harness.agent import Agent
    from bench.orbit import Orbit


def measure(run: Run) -> None:
    """Measure at rest first, while no task waits."""
    resting, due = run.scaled(10_000), run.scaled(1_000)
    with running_orbit(run) as orbit, orbit.agent("producer") as producer:
        _declare(orbit, resting)
        with orbit.agent("worker", "8") as worker, running_receiver(orbit, producer) as receiver:
            worker.ask("work", tasks=1)
            producer.call("submit", tasks=1, concurrency=1)
            worker.answer()
            receiver.gather(2)
            receiver.resume()
            receiver.until_acknowledged()
            # The receiver checks recent deliveries again and again, so it is only at rest when they are older.
            orbit.sql("UPDATE deliveries SET created_at = created_at - INTERVAL 1 MINUTE")
            rounds, run.rounds = run.rounds, min(run.rounds, 3)  # each takes half a minute, and they hardly differ
            run.compare(
                f"{resting:,} at rest",
                Side("Orbit", lambda: _watch(orbit, run.scaled(30))),
                limits(**{"platform statements/s": 2}),
            )
            run.rounds = rounds
        _submit(producer, due)  # opens connections
        _fire(orbit, due)  # gives each schedule a last task
        sides = Side("schedules", lambda: _fire(orbit, due)), Side("submit_many", lambda: _submit(producer, due))
        run.compare(f"{due:,} due together", *sides)
        # A node caches the next time of an expression. The date stays, so that none comes due by itself.
        orbit.sql(
            "UPDATE schedules SET cron = CONCAT(name MOD 60, ' ', name DIV 60 MOD 24, ' 29 2 *'),"
            " zone = ELT(1 + name MOD 4, 'Europe/Berlin', 'America/New_York', 'Australia/Lord_Howe', 'Asia/Tokyo')"
        )
        run.compare(f"{due:,} due together, different expressions", *sides)


def _declare(orbit: Orbit, count: int) -> None:
    """Declare one schedule, and copy its row."""
    credentials = json.loads(orbit.sandbox.credentials_file.read_text())
    task = {"queue_id": credentials["queue_id"], "handler": "nobody", "handler_version": "v1", "payload_version": "v1"}
    httpx.put(
        f"{orbit.sandbox.node.url}/v1/schedules/0",
        json={"cron": "30 2 29 2 *", "zone": "Europe/Berlin", "task": task | {"payload": {"at": time.monotonic()}}},
        headers={"Authorization": f"Bearer {credentials['token']}"},
        trust_env=False,
    ).raise_for_status()
    copied = ", ".join({"schedule_id": "LPAD(n, 32, 0)", "name": "n"}.get(one, one) for one in COLUMNS)
    numbers = "JSON_TABLE(%s, '$[*]' COLUMNS (n INT PATH '$')) AS numbers"
    copy = f"INSERT INTO schedules SELECT {copied} FROM schedules, {numbers}"
    orbit.sql(copy, json.dumps([*range(1, count)]))


def _fire(orbit: Orbit, count: int) -> Sample:
    """Measure from the planned time until the last task is committed, by the database's clock."""
    # An open task would make its schedule skip.
    orbit.sql("UPDATE tasks JOIN schedules ON task_id = last_task_id SET state = 'CANCELLED'")
    ((planned,),) = orbit.sql("SELECT UTC_TIMESTAMP(6) + INTERVAL 3 SECOND")
    orbit.sql("UPDATE schedules SET next_at = %s, due_at = next_at ORDER BY schedule_id LIMIT %s", planned, count)
    with admin_cursor(orbit.sandbox.platform_dsn) as cursor:
        while cursor.execute("SELECT 1 FROM schedules WHERE due_at = %s LIMIT 1", (planned,)):
            time.sleep(0.005)
        cursor.execute("SELECT UTC_TIMESTAMP(6), COUNT(*) FROM tasks WHERE created_at >= %s", (planned,))
        ((ended, made),) = cursor.fetchall()
    if made != count:
        raise RuntimeError(f"{count} schedules made {made} tasks")
    return Sample({"ms": (ended - planned).total_seconds() * 1_000})


def _submit(producer: Agent, count: int) -> Sample:
    took = producer.call("submit_many", tasks=count, each=count)
    return Sample({"ms": (took["ended"] - took["begun"]) * 1_000})
