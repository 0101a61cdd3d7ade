"""The name under which a receiver stores its results, and the settings that name its database."""

from typing import Final

DEFAULT_NAME: Final = "task-result-view"
DSN_VARIABLE: Final = "ORBIT_RECEIVER_DSN"
URL_SETTING: Final = "receiver_database_url"
"""A setting of Celery. Celery hides its value in `inspect conf` and `report`, because the name has "database"."""
PREFIXED_URL_SETTING: Final = "CELERY_RECEIVER_DATABASE_URL"
"""Celery only finds the setting under this name with a namespace, which Flask-CeleryExt and old projects lack."""

dsns_from_celery: Final[set[str]] = set()
"""The DSNs that were made from that setting, so that an error message about one can name its source."""
