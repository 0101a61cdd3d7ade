"""Shorten a history that has failed."""


def shrink(steps, still_fails):
    """Drop ever shorter runs of steps, until each one that is left is needed."""
    size = max(len(steps) // 4, 1)
    while True:
        before = steps
        end = len(steps)
        while end > 0:
            start = max(end - size, 0)
            if still_fails(shorter := steps[:start] + steps[end:]):
                steps = shorter
            end = start
        if size == 1 and steps == before:
            return steps
        size = max(size // 2, 1)
