"""Return values of `once` that a receipt cannot give back, or that Celery cannot encode."""
# ruff: noqa: F811 - the fixture `shop` is imported

import copy
import enum
import pickle
from dataclasses import asdict, dataclass
from datetime import date
from decimal import Decimal

import pytest

from tests.support.receiver.fixtures.once_sessions import Sessions, Word, crash_first, shop, shop_dsn  # noqa: F401


class Status(enum.Enum):
    PAID = "paid"


@dataclass
class Report:
    details: dict


def report(session) -> Report:
    session.add(Word(word="a"))
    return Report({"day": date(2026, 12, 31)})


def test_a_lost_value_is_only_an_error_when_it_is_used(shop, caplog):
    sessions, values = Sessions("maker", shop.dsn), []

    def work():
        values.append(sessions.once(report, key=1))
        crash_first()

    shop.in_task(sessions, work)
    _, lost = values
    assert [record.levelname for record in caplog.records if "stand-in" in record.getMessage()] == ["WARNING"]
    assert (shop.words(), isinstance(lost, Report), isinstance(lost, Exception)) == ("a", True, False)
    for use in (bool, str, list, vars, copy.copy, pickle.dumps, lambda value: value.details, lambda value: value == 1):
        with pytest.raises(RuntimeError, match=r"report .* cannot be restored"):
            use(lost)
    with pytest.raises(TypeError):
        asdict(lost)


def test_a_task_that_returns_a_lost_value_fails(shop):
    sessions = Sessions("maker", shop.dsn)
    with pytest.raises(Exception, match="cannot be restored"):
        shop.in_task(sessions, lambda: (sessions.once(report), crash_first())[0])


@pytest.mark.parametrize("ignore_result", [False, True])
def test_a_task_can_return_an_enum_of_its_step(shop, ignore_result):
    sessions = Sessions("maker", shop.dsn)

    @shop.task(ignore_result=ignore_result)
    def pay():
        value = sessions.once(lambda session: {"status": Status.PAID, "price": Decimal("9.90")})
        assert value["status"] is Status.PAID
        return value

    @shop.task()
    def echo(value):
        return value

    with sessions.opened():
        assert shop.finish((pay.s() | echo.s()).delay()) == {"status": "paid", "price": Decimal("9.90")}
