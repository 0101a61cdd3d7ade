"""An application that sends the tasks of the mix to Celery."""

from __future__ import annotations

import asyncio
import json

import redis

from bench.harness.work import run_mix
from bench.peers.celery import RESULTS
from bench.peers.celery_mix import TASKS


def main() -> None:
    """Submit until stdin closes."""
    with redis.from_url(RESULTS) as results:

        def succeeded() -> int:
            return sum(json.loads(one)["status"] == "SUCCESS" for one in results.mget(results.keys("*")))

        asyncio.run(run_mix(lambda kind: TASKS[kind].delay({}), results.dbsize, succeeded))


if __name__ == "__main__":
    main()
