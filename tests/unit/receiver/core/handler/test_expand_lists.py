"""Lists for a driver with positional parameters, such as Django's."""

from receiver.core.handler.values import ExpandedList, expand_lists


def test_positional_parameters_keep_their_order() -> None:
    expanded = expand_lists("SELECT '%%s', %s IN (%s), %s", (1, ExpandedList([2, "%s"]), 4))
    assert expanded == ("SELECT '%%s', %s IN (%s, %s), %s", (1, 2, "%s", 4))


def test_parameters_without_a_list_stay_as_they_are() -> None:
    assert expand_lists("SELECT %(a)s", {"a": 1}) == ("SELECT %(a)s", {"a": 1})
