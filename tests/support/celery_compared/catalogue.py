"""The scenarios by their names. Each returns what the sender has seen, as a dictionary."""

SCENARIOS = {}


def scenario(function):
    assert function.__name__ not in SCENARIOS
    SCENARIOS[function.__name__] = function
    return function
