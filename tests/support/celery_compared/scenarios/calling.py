"""The chapter Calling Tasks of Celery's user guide."""

import random
import time
import zlib
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from fractions import Fraction
from uuid import UUID

from celery import Celery

from tests.support.celery_compared import tasks
from tests.support.celery_compared.app import app
from tests.support.celery_compared.broker import BROKER
from tests.support.celery_compared.catalogue import scenario
from tests.support.celery_compared.notes import PATIENCE_S, noted
from tests.support.celery_compared.observe import attempt, outcome, ran, ready


@scenario
def json_arguments():
    return {"got": outcome(tasks.show.delay(None, 1.0, 2**70, (1, [2]), "é😀\0'\\", z={1: True}, a=float("inf")))}


@scenario
def typed_arguments():
    values = [datetime(2030, 1, 2, 3, 4, 5, 6, UTC), date(2030, 1, 2), Decimal("1.10"), UUID(int=7), b"\xff\0"]
    return {"same": outcome(tasks.echo.apply_async([values], argsrepr="(values)")) == values}


@scenario
def deeply_nested_argument():
    value = []
    for _ in range(50):
        value = [value]
    return {"same": outcome(tasks.echo.apply_async([value], argsrepr="(nested)")) == value}


@scenario
def lone_surrogate():
    return {"got": attempt(lambda: outcome(tasks.length.delay(of="caf\udce9")))}


@scenario
def argument_that_cannot_be_serialized():
    return {"delay": attempt(lambda: tasks.echo.delay(Fraction(1, 3)))}


@scenario
def pickled_arguments():
    return {"got": outcome(tasks.show.apply_async([{1: 2}, (2,)], serializer="pickle"))}


@scenario
def compression():
    sent = {how: tasks.show.apply_async([how], compression=how) for how in ("zlib", "bzip2", "lzma")}
    return {how: outcome(result) for how, result in sent.items()}


@scenario
def large_argument():
    return {"got": outcome(tasks.length.delay(of="x" * 100_000))}


@scenario
def huge_argument():
    return {"got": attempt(lambda: outcome(tasks.length.delay(of="x" * 600_000)))}


def arrives_whole(size, **more):
    file = random.Random(size).randbytes(size)
    return attempt(lambda: tasks.mails.delay(file=file, **more).get(timeout=PATIENCE_S) == zlib.crc32(file))


@scenario
def huge_mail_with_a_retry():
    return {"whole": arrives_whole(400_000, retries=1)}


@scenario
def huge_message_below_16_mib():
    # JSON has the file in base64, which adds a third.
    return {"whole": arrives_whole(11 * 2**20)}


@scenario
def huge_message_above_16_mib():
    return {"whole": arrives_whole(13 * 2**20)}


@scenario
def huge_header():
    return {"got": attempt(lambda: outcome(tasks.echo.apply_async([1], headers={"dump": "x" * 20_000_000})))}


@scenario
def huge_result():
    return {"got": len(outcome(tasks.repeat.delay("x", 600_000))["text"])}


@scenario
def first_protocol():
    old = Celery(set_as_current=False)
    old.conf.update(BROKER, task_protocol=1)
    return {"got": attempt(lambda: outcome(app.AsyncResult(old.send_task("add", (1, 8)).id)))}


@scenario
def send_task():
    return {"got": outcome(app.send_task("add", (1,), {"y": 2}))}


@scenario
def one_producer_for_several_tasks():
    with app.producer_or_acquire() as producer:
        sent = [tasks.add.apply_async((n, n), producer=producer) for n in range(3)]
    with app.connection_for_write() as connection:
        sent.append(tasks.add.apply_async((3, 3), connection=connection))
    return {"got": [outcome(result) for result in sent]}


@scenario
def countdown():
    return {"waited": outcome(tasks.not_before.apply_async(headers={"moment": time.time() + 3}, countdown=3))}


@scenario
def eta_in_another_time_zone():
    eta = datetime.now(timezone(timedelta(hours=-7))) + timedelta(seconds=3)
    return {"waited": outcome(tasks.not_before.apply_async(headers={"moment": eta.timestamp()}, eta=eta))}


@scenario
def eta_in_the_past():
    eta, expires = datetime(2020, 1, 1, tzinfo=UTC), datetime(2100, 1, 1, tzinfo=UTC)
    return outcome(tasks.request.apply_async(kwargs={"fields": ["eta", "expires"]}, eta=eta, expires=expires))


@scenario
def eta_far_ahead():
    for days in (40, 800):
        tasks.add.apply_async((days, 0), countdown=days * 86400)
    return {"later one": outcome(tasks.echo.delay("later"))}


@scenario
def expired_when_sent():
    return {"got": outcome(tasks.add.apply_async((1, 1), expires=datetime(2020, 1, 1, tzinfo=UTC)))}


@scenario
def expires_before_its_countdown():
    return {"got": outcome(tasks.add.apply_async((1, 1), countdown=3, expires=1))}


@scenario
def own_headers():
    headers = {"tenant": "é", "nested": {"list": [1, None]}}
    return outcome(tasks.request.apply_async(kwargs={"fields": ["headers", "tenant"]}, headers=headers))


@scenario
def shadow_and_hidden_arguments():
    options = {"shadow": "another name", "argsrepr": "(hidden)", "kwargsrepr": "{hidden}"}
    return outcome(tasks.request.apply_async(["secret"], {"fields": ["task", "args", *options]}, **options))


@scenario
def own_task_id():
    ids = ["order 7/é", "x" * 200]
    sent = [tasks.request.apply_async([len(one)], {"fields": ["id"]}, task_id=one) for one in ids]
    return {"kept": [outcome(result)["id"] for result in sent] == ids}


@scenario
def task_id_used_again():
    for times in (1, 2):
        ran(tasks.add.apply_async((1, 1), task_id="used again"), times)


@scenario
def link():
    result = tasks.add.apply_async((2, 2), link=[tasks.add.s(16), tasks.show.si("immutable")])
    return {"children": [outcome(child) for child in ready(result).children]}


@scenario
def link_error():
    result = tasks.fail.apply_async(link=tasks.add.s(1), link_error=tasks.errback.s())
    noted("errback", task_id=result.id)
    return {"got": outcome(result)}


@scenario
def link_error_as_a_task():
    callback = tasks.echo.s()
    called = callback.freeze()
    tasks.fail.apply_async(link_error=callback)
    return {"got": outcome(called)}
