"""The name under which a receiver stores its results, and the variable that names its database."""

from typing import Final

DEFAULT_NAME: Final = "task-result-view"
DSN_VARIABLE: Final = "ORBIT_RECEIVER_DSN"
