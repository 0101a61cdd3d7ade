"""Lets a library hand the running task to an operator. Not for applications."""

from __future__ import annotations

from typing import ClassVar

from orbit.protocol.json import strict
from orbit.runtime.exceptions import class_name, portable_line
from orbit.sdk.runner.current import Stopped
from orbit.sdk.runner.outcome import Code, Crashed, Failed


class NeedsReview(Stopped):
    """Ends a handler that cannot tell whether its work is done, and that no further attempt can help."""

    place: ClassVar[str]
    """Precedes the file and line in the task's cause. It belongs to a subclass, because an attempt records a class."""

    def outcome(self, *, effect_uncertain: bool) -> Crashed | Failed:
        """Return what leads to NEEDS_REVIEW soonest.

        Orbit repeats an idempotent task after an unknown effect. A final failure that follows one ends in a review.
        """
        exception, line = class_name(self), f"{self.place} in {portable_line(self)}"
        if not effect_uncertain:
            return Crashed(Code.HANDLER_RAISED, exception, line=line)
        details = strict.canonical({"exception": exception, "line": line}).decode()
        return Failed(Code.HANDLER_RAISED.value, retryable=False, details=details)
