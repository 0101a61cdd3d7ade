"""The paths that stored exceptions name; see `receiver.core.handler.stored_paths`."""

# These add their stored paths to `sys.modules`, where an import of them then looks.
from receiver.core.handler import errors, guard, origin, transaction  # noqa: F401
