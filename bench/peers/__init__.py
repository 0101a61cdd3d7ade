"""The servers that Orbit is compared with. Each is started for one run on loopback, with durable writes."""

from typing import Final

REDIS_VARIABLE: Final = "BENCH_REDIS"
"""Has the server's URL. It is defined here, so that Celery's worker loads no code of Orbit, which would add memory."""

DATABASE_VARIABLE: Final = "BENCH_DATABASE"
"""Has Django's settings for the database of django-tasks-db, as JSON."""
