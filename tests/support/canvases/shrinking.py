"""Reduce a canvas that differs to a small one that still does. It can then show another difference than at first."""

from msgspec.structs import replace

from tests.support.canvases.plans import NESTED, task

_AT_ONCE = 8


def shrink(verdict, compare):
    """Return the verdict on the smallest plan found. `compare` returns a verdict for each of several plans."""
    tried = set()
    while True:
        candidates = sorted(set(simpler(verdict.plan)) - tried, key=lambda plan: (len(repr(plan)), repr(plan)))
        for start in range(0, len(candidates), _AT_ONCE):
            plans = candidates[start : start + _AT_ONCE]
            tried.update(plans)
            if faults := [found for found in compare(plans) if found.is_fault]:
                verdict = faults[0]
                break
        else:
            return verdict


def simpler(plan):
    """Yield the plans that lack one trait, one nested plan or one level of nesting."""
    for trait in plan.traits:
        yield replace(plan, traits=tuple(other for other in plan.traits if other != trait))
    if plan.parts:
        yield task(next(inner.name for inner in plan.walk() if inner.name))
    fewest_parts = 2 if plan.kind == "chord" else 1
    for field in NESTED:
        nested = getattr(plan, field)
        for index, inner in enumerate(nested):
            before, after = nested[:index], nested[index + 1 :]
            if inner.kind != "inline":
                yield inner
            if field != "parts" or len(nested) > fewest_parts:
                yield replace(plan, **{field: (*before, *after)})
            for smaller in simpler(inner):
                yield replace(plan, **{field: (*before, smaller, *after)})
