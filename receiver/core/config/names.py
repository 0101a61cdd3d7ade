"""The name under which a receiver stores its results, and the settings that name its database."""

from typing import Final

DEFAULT_NAME: Final = "task-result-view"
"""The receiver's name if RECEIVER_NAME is not set. Its rows in our tables have this as their `consumer_name`."""
DSN_VARIABLE: Final = "ORBIT_RECEIVER_DSN"
URL_SETTING: Final = "receiver_database_url"
"""The setting of Celery that can name the database instead.

Its name contains "database", because Celery hides the values of such settings in `inspect conf` and `report`.
"""
PREFIXED_URL_SETTING: Final = "CELERY_RECEIVER_DATABASE_URL"
"""The same setting in upper case, which we also read.

Celery only translates this name if the app has `namespace="CELERY"`, which Flask-CeleryExt and old projects lack.
"""

dsns_from_celery: Final[set[str]] = set()
"""The DSNs that were made from that setting, so that an error message about one can name its source."""
