"""An application that sends the tasks of the mix, and finds their results in Redis."""

from __future__ import annotations

import asyncio
import json

import redis

from bench.harness.work import run_mix
from bench.peers.celery_mix import TASKS, app


def main() -> None:
    """Submit until stdin closes."""
    with redis.from_url(app.conf.result_backend) as results:

        def succeeded() -> int:
            return sum(json.loads(one)["status"] == "SUCCESS" for one in results.mget(results.keys("*")))

        asyncio.run(run_mix(lambda kind: TASKS[kind].delay({}), results.dbsize, succeeded))


if __name__ == "__main__":
    main()
