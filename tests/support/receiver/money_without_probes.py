"""The handler of `money`, in a receiver that never tries a failed result by itself before it is due."""

from receiver.core.consume import early_retry
from tests.support.receiver.money import on_result

__all__ = ["on_result"]

early_retry.MAX_CAUSES_PER_ROUND = 0
