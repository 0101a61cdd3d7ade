"""An import path of release a225e8d, kept for its programs. New programs import from `orbit.sdk`."""

from orbit.protocol.worker.assignment import AssignedTask, Assignment, Cancellation

__all__ = ["AssignedTask", "Assignment", "Cancellation"]
