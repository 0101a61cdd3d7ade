"""The paths that stored exceptions name; see `receiver.core.stored_paths`."""

# These add their stored paths to `sys.modules`, where an import of them then looks.
from receiver.core.context import origin  # noqa: F401
from receiver.core.handler import transaction  # noqa: F401
from receiver.core.handler.sql import errors, guard  # noqa: F401
