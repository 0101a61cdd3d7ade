"""The name under which a receiver stores its results."""

from typing import Final

DEFAULT_NAME: Final = "task-result-view"
