"""Which tasks --handler and --cause select, and what is suggested for a value that selects none."""

import shlex

import pytest

from orbit.cli.misses import SUGGESTED, misses
from orbit.cli.selection import Kind, Selection
from tests.unit.cli.test_usage import ID, orbit

pytestmark = pytest.mark.lowest

RAISED = ("HANDLER_RAISED",)
KINDS = {
    "key": Kind("shop.charge", "KeyError at shop.py:14", RAISED),
    "line": Kind("shop.ship", "KeyError at shop.py:140", RAISED),
    "file": Kind("workshop.clean", "KeyError at work/shop.py:14", RAISED),
    "longer": Kind("mail.send", "MyKeyError at mail.py:3", RAISED),
    "late": Kind("mail.send", "ConnectionError at mail.py:9", ("EXECUTION_DEADLINE",)),
    "bare": Kind("mail.send", "HANDLER_RAISED", RAISED),
    "chinese": Kind("mail.send", "支付失败 at 商店.py:7", RAISED),
    "waiting": Kind("mail.send"),
}


def selected(**given):
    return " ".join(name for name, kind in KINDS.items() if Selection(**given).has_kind(kind))


@pytest.mark.parametrize(
    ("causes", "expected"),
    [
        (["KeyError"], "key line file"),
        (["KeyError", "ConnectionError"], "key line file late"),
        (["KeyError at shop.py"], "key line"),
        (["KeyError at shop.py:14"], "key"),
        (["HANDLER_RAISED"], "key line file longer bare chinese"),
        (["EXECUTION_DEADLINE"], "late"),
        (["支付失败"], "chinese"),
        (["", " ", "*", "Key", "keyerror", "shop.py", "KeyError at shop", "KeyError at shop.py:1"], ""),
    ],
)
def test_a_cause_selects_what_it_names_and_no_more(causes, expected):
    assert selected(causes=causes) == expected


def test_an_exact_cause_selects_only_its_group():
    assert selected(causes=["HANDLER_RAISED", "KeyError"], exact=True) == "bare"


def test_a_task_needs_one_of_the_handlers_and_one_of_the_causes():
    assert selected(handlers=["shop.ship", "mail.send"], causes=["KeyError", "ConnectionError"]) == "line late"
    assert selected(handlers=["", "shop", "shop.*"]) == ""


@pytest.mark.parametrize(
    ("given", "suggested"),
    [
        ({"causes": ["keyerror"]}, ["KeyError"]),
        ({"causes": ["ConnectionError", "handler_raised"]}, ["HANDLER_RAISED"]),
        ({"causes": ["keyerror at shop.py"]}, ["KeyError at shop.py"]),
        ({"causes": ["mail.py:9"]}, ["ConnectionError at mail.py:9"]),
        ({"causes": ["支付"]}, ["支付失败"]),
        ({"causes": ["KeyError"], "handlers": ["mail.send"]}, ["MyKeyError"]),
        ({"handlers": ["shop.*"]}, ["shop.charge", "shop.ship"]),
        ({"handlers": ["charge"], "causes": ["KeyError"]}, ["shop.charge"]),
    ],
)
def test_a_near_miss_is_told_what_would_work(given, suggested):
    (miss,) = misses(Selection(**given), KINDS.values())
    assert miss.near
    assert shlex.split(str(miss).partition(": ")[2]) == [word for one in suggested for word in (miss.name, one)]


def test_any_other_value_is_told_what_there_is():
    (miss,) = misses(Selection(handlers=["shop.ship"], causes=["KeyEror"]), KINDS.values())
    assert (miss.near, miss.others) == (False, ["KeyError at shop.py:140"])


def test_a_hint_is_short_and_has_no_control_characters():
    (miss,) = misses(Selection(handlers=["\x1b[2J"]), [Kind(f"h{number}") for number in range(1_000)])
    assert str(miss).isprintable()
    assert str(miss).count("--handler") == SUGGESTED + 1


def test_without_tasks_only_a_cause_is_blamed():
    assert [miss.value for miss in misses(Selection(handlers=["a"], causes=["b"]), [])] == ["b"]


@pytest.mark.parametrize(
    ("command", "named"),
    [
        ("task retry --all --since 1h --since 30d", "--since"),
        ("task list --since 1h --since 30d", "--since"),
        ("task show --key a --key b", "--key"),
        ("task retry --all --exact", "--cause"),
        (f"task retry {ID} --cause ''", "--all"),
        ("task cancel --all --state waiting --state needs_review --cause KeyError", "no cause"),
        ("task list --causes --state failed --state running", "--causes"),
        ("task list --state failed --state cancelled --after 7:", "--after"),
    ],
)
def test_an_option_that_cannot_count_is_refused(command, named):
    done = orbit(*shlex.split(command))
    assert (done.exit_code, done.stdout) == (2, "")
    assert named in done.stderr.splitlines()[-1]
