"""The earlier paths of names in `receiver.core.handler`, which programs import and stored exceptions name."""

# These three add their earlier paths to `sys.modules`, where an import of them then looks.
from receiver.core.handler import errors, guard, origin  # noqa: F401
from receiver.core.handler.transaction import OnResult, Transaction

__all__ = ["OnResult", "Transaction"]
