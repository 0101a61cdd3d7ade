"""The scenarios by their names. Each returns what the sender has seen, as a dictionary."""

SCENARIOS = {}
WITH_ROUGH = set()
"""The names of those that need the worker `rough`."""


def scenario(function):
    assert function.__name__ not in SCENARIOS
    SCENARIOS[function.__name__] = function
    return function


def scenario_with_rough(function):
    WITH_ROUGH.add(function.__name__)
    return scenario(function)
