"""Lists for a driver with positional parameters, such as Django's."""

from receiver.core.handler.sql.values import ExpandedList
from receiver.exactly_once.parameters import expand


def test_positional_parameters_keep_their_order() -> None:
    expanded = expand("SELECT '%%s', %s IN (%s), %s", (1, ExpandedList([2, "%s"]), 4))
    assert expanded == ("SELECT '%%s', %s IN (%s, %s), %s", (1, 2, "%s", 4))


def test_parameters_without_a_list_stay_as_they_are() -> None:
    assert expand("SELECT %(a)s", {"a": 1}) == ("SELECT %(a)s", {"a": 1})
