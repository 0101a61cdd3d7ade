"""What is submitted is what the task, its result function and the next task get, or the call says why not."""

import asyncio
import dataclasses
import enum
import itertools
import random
import tracemalloc
import warnings
from collections.abc import Awaitable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Annotated, Any, Literal, TypedDict
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest
from pydantic import AliasPath, BaseModel, Field

from orbit.protocol.json import strict
from orbit.protocol.json.fractions import read_fraction, was_number
from orbit.protocol.limits import Limits
from orbit.sdk import InvalidConfiguration, InvalidRequest, TaskContext, WorkerRunner
from orbit.sdk.runner.handlers import InvalidPayload
from orbit.sdk.runner.outcome import returned
from orbit.sdk.testing import run_handler
from orbit.sdk.usercode.results import payload_of
from receiver import App
from receiver.app.signatures import result_decoder, with_decoded_result
from receiver.outbox.request import decode_request
from receiver.testing import make_event

CONTEXT = TaskContext(task_id="a" * 32, attempt_id="b" * 32, attempt_number=1, max_attempts=1, deadline=0.0)
NOON = datetime(2026, 1, 2, 12, tzinfo=UTC)


def echo(kind, result=Any, **options):
    def function(payload):
        return payload

    function.__annotations__ = {"payload": kind, "return": result}
    return App().task("echo", **options)(function)


def request(task, *payload, **options):
    """Return what the task's INSERT would store."""
    values = task.statement(*payload, key="k", **options).compile().params
    return decode_request(bytes.fromhex(values["request_hex"]), "")


def arriving(task, *payload):
    """Return what the task's function gets."""
    stored = request(task, *payload)
    text, context = bytes(stored.payload), dataclasses.replace(CONTEXT, labels=stored.labels or {})
    return task.handler.arguments(strict.parse(text, max_bytes=len(text)), context)[0]


def run(task, *payload):
    return task.handler.function(arriving(task, *payload))


def returning(value, kind):
    """Run a task that returns `value`, and declares this type for it."""

    def function():
        return value

    function.__annotations__ = {"return": kind}
    return run(App().task("returning")(function))


def succeeded(task, value):
    """Return what on_success gets if the task returns `value`."""
    text = returned(value, Limits()).result
    event = make_event(None if text is None else msgspec.Raw(text.encode()))
    return with_decoded_result(lambda tx, event, result: result, task.__wrapped__)(None, event)


@dataclass
class Charge:
    cents: int
    currency: str = "EUR"


@dataclass
class Refund(Charge):
    reason: str = ""


@dataclass
class Doubling:
    n: int

    def __post_init__(self):
        self.n *= 2


class Typed(TypedDict):
    id: str


class Tagged(msgspec.Struct, tag=True, rename="camel"):
    user_id: int


class Colour(enum.Enum):
    RED = "red"


class Cat(BaseModel):
    kind: Literal["cat"] = "cat"
    full_name: str = Field(alias="fullName")

    @pydantic.field_validator("full_name")
    @classmethod
    def stripped(cls, name):
        if not name.strip():
            raise ValueError("is blank")
        return name.strip()


class Dog(BaseModel):
    kind: Literal["dog"] = "dog"
    toys: dict[str, int] = {}


class Aliases(BaseModel, strict=True, extra="forbid"):
    read: datetime = Field(validation_alias="in")
    written: tuple[float, Decimal] = Field(serialization_alias="out")

    @pydantic.computed_field
    def year(self) -> int:
        return self.read.year


class Login(BaseModel):
    password: pydantic.SecretStr


class Tolerant(BaseModel, extra="ignore"):
    a: int


class Open(BaseModel, extra="allow"):
    data: Any = None


class Legacy(BaseModel):
    new: int

    @pydantic.model_validator(mode="before")
    @classmethod
    def renamed(cls, data):
        return {"new": data["old"]}


@dataclass
class Home:
    pet: Cat | Dog
    since: date


class Kennel(msgspec.Struct):
    dogs: list[Dog]


class Paid(BaseModel):
    id: str


class Declined(BaseModel):
    id: str


class File(BaseModel):
    name: str = ""
    content: bytes = b""


class Patch(BaseModel):
    name: str | None = None
    email: str | None = None


class Frozen(BaseModel, frozen=True):
    name: str = ""


class Order(BaseModel, extra="forbid"):
    id: UUID = Field(default_factory=uuid4, validation_alias="Id")
    tax: Decimal = Decimal("10.50")
    tags: list[str] = []
    patches: dict[int, Patch] = {}


class Household(BaseModel):
    dog: Dog


class LargeHousehold(Household):
    cats: int


class Price(BaseModel):
    amount: float | Decimal


class Prices(BaseModel):
    all: set[int | Decimal]


class Light(enum.Enum):
    STOP = "red"


CAT = Cat(fullName="Tom")


def test_a_number_from_a_result_is_a_number_in_the_next_task():
    result = succeeded(echo(Any), {"price": 2.5, "count": 3})
    assert type(result["price"]) is Decimal  # drivers and encoders go by the exact class
    order = run(echo(Any), result)
    assert order["price"] * order["count"] == 7.5
    assert run(echo(Open), Open(data=result)).data == {"price": 2.5, "count": 3}
    assert payload_of([result["price"], Decimal("2.5")]) == b'[2.5,"2.5"]'


def test_numbers_are_remembered_while_they_are_used_and_no_longer():
    kept = read_fraction("0.5")
    tracemalloc.start()
    try:
        for _ in range(30_000):
            read_fraction("1.5")
        used, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert was_number(kept)
    assert used < 1_500_000


changes = pytest.mark.parametrize(
    ("kind", "payload", "part"),
    [
        (Any, {"price": Decimal("2.5")}, "Decimal at $.price"),
        (dict, {"at": NOON}, "datetime at $.at"),
        (Any, {1: "a"}, "key"),
        (Any, [b"private"], "$[0] arrives in base64"),
        (Any, [{1, 2}], "set at $[0]"),
        (Any, Charge(Colour.RED), "Colour at $.cents"),
        (list[float], [2**60 + 1], "$[0]"),
        (Doubling, Doubling(1), "$.n"),
        (Open, {"data": Decimal("2.5")}, "Decimal at $.data"),
        (Light, Colour.RED, "Colour at $ arrives as Light"),
        (dict[str, Dog], {"a": {"toy": {}}}, "$.a.toy"),
        (Home, {"pet": {"fullName": "a", "age": 3}, "since": "2026-01-02"}, "$.pet.age"),
        (Household, {"dog": {"toy": {}}}, "$.dog.toy"),
        (frozenset[Frozen], frozenset({Frozen()}), "unset field $[...].name"),
        (dict[float | Decimal, int], {Decimal("2.5"): 1}, "as a key, the Decimal at $ arrives as float"),
    ],
)


dropped = pytest.mark.parametrize(
    ("kind", "payload", "part"),
    [
        (Charge, {"cents": 100, "curency": "JPY"}, "$.curency"),
        (list[Charge], [Charge(1), Refund(1, reason="late")], "$[1].reason"),
        (Typed, {"id": "a", "more": 1}, "$.more"),
        (Tagged, {"userId": 1, "user_id": 2}, "$.user_id"),
        (Household, LargeHousehold(dog=Dog(), cats=2), "$.cats"),
        (tuple[Any, Typed], (NOON, {"id": "a", "more": 1}), "$[1].more"),
    ],
)


@dropped
def test_a_payload_with_a_field_that_its_type_lacks_is_refused(kind, payload, part, monkeypatch):
    monkeypatch.setenv("ORBIT_LOG_TRACEBACKS", "1")  # for the keys
    with pytest.raises(InvalidRequest) as refusal:
        request(echo(kind), payload)
    assert part in str(refusal.value)


@dropped
def test_a_result_with_a_field_that_its_type_lacks_is_stored_whole(kind, payload, part):
    with pytest.warns(RuntimeWarning, match="changed"):
        stored = returned(returning(payload, kind), Limits()).result
    assert f'"{part.rpartition(".")[2]}":' in stored


falsified = pytest.mark.parametrize(
    ("kind", "payload", "part"),
    [
        (Login, Login(password="private"), "$.password"),
        (Paid | Declined, Declined(id="private"), "Declined at $ arrives as Paid"),
        (list[Paid | Declined], [Paid(id="a"), Declined(id="b")], "Declined at $[1]"),
        (str, b"private", "$ arrives in base64"),
        (Charge, Charge(1, bytearray(b"EUR")), "$.currency arrives in base64"),
        (File, {"name": b"private"}, "$.name arrives in base64"),
        (File, {"content": b"private"}, "$.content arrives in base64"),
        (list[bytes], ["text"], "$[0] is read as base64"),
        (tuple[Any, Paid | Declined], (NOON, Declined(id="a")), "Declined at $[1]"),
    ],
)


@falsified
def test_a_payload_that_would_be_falsified_is_refused(kind, payload, part):
    with pytest.raises(InvalidRequest) as refusal:
        request(echo(kind), payload)
    assert (part in str(refusal.value), "private" in str(refusal.value)) == (True, False)


def is_invalid_result(value):
    return getattr(returned(value, Limits()), "code", None) == "INVALID_RESULT"


@falsified
def test_a_result_that_would_be_falsified_is_not_stored(kind, payload, part, caplog):
    assert is_invalid_result(returning(payload, kind))
    assert (part in caplog.text, "private" in caplog.text) == (True, False)


@changes
def test_a_payload_that_would_arrive_changed_is_named_at_the_callers_line(kind, payload, part, monkeypatch):
    monkeypatch.setenv("ORBIT_LOG_TRACEBACKS", "1")  # for the keys
    with pytest.warns(RuntimeWarning, match="changed") as caught:
        request(echo(kind), payload)
    assert (len(caught), caught[0].filename) == (1, __file__)
    assert part in str(caught[0].message)
    assert "private" not in str(caught[0].message)


@changes
def test_a_result_that_would_arrive_changed_is_named_by_the_same_rule(kind, payload, part, monkeypatch):
    monkeypatch.setenv("ORBIT_LOG_TRACEBACKS", "1")  # for the keys
    with pytest.warns(RuntimeWarning, match="result of returning.*changed") as caught:
        assert returning(payload, kind) is payload
    assert [part in str(one.message) for one in caught] == [True]
    assert "private" not in str(caught[0].message)


@pytest.mark.parametrize(
    ("value", "part"),
    [
        (Price(amount=Decimal("2.5")), "Decimal at $.amount arrives as float"),
        (Price(amount=Decimal("0.1")), "Decimal at $.amount arrives as float"),
        (Price(amount=2.5), "float at $.amount arrives as Decimal"),
        (Prices(all={Decimal(2)}), "Decimal at $.all[...] arrives as int"),
    ],
)
def test_a_number_of_a_union_is_named_exactly_if_it_arrives_as_the_other_class(value, part):
    """Which class a union chooses depends on the reader, and on the version of Pydantic."""
    task = echo(type(value), type(value))
    with warnings.catch_warnings(record=True, action="always") as of_payload:
        payload = arriving(task, value)
    with warnings.catch_warnings(record=True, action="always") as of_result:
        returning(value, type(value))
    for arrived, caught in ((payload, of_payload), (succeeded(task, value), of_result)):
        assert [part in str(one.message) for one in caught] == ([] if repr(arrived) == repr(value) else [True])
    assert of_payload or of_result


def set_fields(value):
    return pydantic.TypeAdapter(Any).dump_python(value, exclude_unset=True)


def with_changed_default():
    order = Order()
    order.tags.append("late")
    return order


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Patch, Patch(name=None)),
        (Patch | None, Patch()),
        (dict[str, list[Patch]], {"b": [Patch(name="a", email=None), Patch(email="a")], "a": [Patch()]}),
        (Home, Home(Dog(kind="dog"), NOON.date())),
        (Order, Order(patches={10: Patch(name="a"), 9: Patch(email="a")})),
        (Order, with_changed_default()),
        (pydantic.RootModel[list[Patch]], pydantic.RootModel[list[Patch]]([Patch(name="a")])),
        (Open, Open(more=1)),
    ],
)
def test_unset_fields_arrive_unset_and_with_the_senders_values(kind, value):
    arrived = arriving(echo(kind), value)
    assert (arrived, set_fields(arrived)) == (value, set_fields(value))


def test_unset_fields_of_a_schedules_payload_stay_unset():
    task = echo(Patch, every_s=60, payload=Patch(name="a"))
    assert task.handler.read(payload_of(task.schedule["payload"])).model_fields_set == {"name"}


def test_a_result_with_unset_fields_keeps_its_json():
    with pytest.warns(RuntimeWarning, match=r"unset field \$.email"):
        stored = returned(returning(Patch(name="a"), Patch), Limits()).result
    assert msgspec.json.decode(stored) == {"name": "a", "email": None}


def test_the_advice_for_unset_fields_keeps_them_unset():
    result = Patch(name=None).model_dump(mode="json", by_alias=True, exclude_unset=True)
    assert succeeded(echo(Any, Patch), returning(result, Patch)).model_fields_set == {"name"}


@pytest.mark.parametrize(("kind", "value"), [(Patch, Patch(name="a", email=None)), (Cat, CAT), (dict, Patch())])
def test_a_payload_that_needs_no_record_of_unset_fields_keeps_its_json(kind, value):
    """A key that an earlier release has stored must still find its task."""
    assert msgspec.json.decode(request(echo(kind), value).payload) == value.model_dump(by_alias=True)


@pytest.mark.parametrize(
    "send", [lambda value: request(echo(dict), value), lambda value: returning(value, dict)], ids=["payload", "result"]
)
def test_the_warning_about_a_change_has_no_key_because_it_is_logged(send):
    with pytest.warns(RuntimeWarning, match="changed") as caught:
        send({"private": NOON})
    assert "private" not in str(caught[0].message)


def test_a_result_is_compared_with_what_on_success_gets_also_for_another_version():
    app = App()
    task, newer = (app.task("pay", version=one)(lambda id_: Declined(id=id_)) for one in ("v1", "v2"))
    times = app.task("time")(lambda: NOON)

    @task.on_success
    def paid(tx, event, result: Paid | Declined): ...

    @times.on_success
    def timed(tx, event, result: datetime): ...

    assert run(times) == NOON  # as plain JSON, it would be a text
    for one in (task, newer):
        assert is_invalid_result(run(one, "a"))


@pytest.mark.parametrize("options", [{}, {"retry_on": Exception}])
async def test_an_async_result_is_compared_too(options):
    @App().task("pay", **options)
    async def pay() -> Paid | Declined:
        await asyncio.sleep(0)
        return Declined(id="a")

    assert is_invalid_result(await pay.handler.function(*pay.handler.arguments(None, CONTEXT)))


def test_a_filter_for_errors_cannot_make_finished_work_fail():
    with warnings.catch_warnings(record=True, action="error") as caught:
        assert returning(b"a", Any) == b"a"
    assert [one.category for one in caught] == [RuntimeWarning]


@pytest.mark.parametrize("value", [object(), "no number"])
def test_a_result_that_is_refused_is_left_to_the_runner_and_its_readers(value):
    assert returning(value, int) is value


@pytest.mark.parametrize(
    ("kind", "payload", "arrives"),
    [
        (Charge, {"cents": 1}, Charge(1)),
        (Any, Charge(1), {"cents": 1, "currency": "EUR"}),
        (Any, {"a": (1, (2,))}, {"a": [1, [2]]}),
        (list[float], (3,), [3.0]),
        (list[int], {1}, [1]),
        (set[int], [1, 1], {1}),
        (datetime, "2026-01-02T12:00:00+00:00", NOON),
        (
            datetime,
            datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin")),
            NOON.replace(2026, 10, 25, 1, 30),
        ),
        (Typed, {"id": UUID(int=0)}, {"id": str(UUID(int=0))}),
        (dict[int, Colour], {"1": "red"}, {1: Colour.RED}),
        (Decimal, 0.1, Decimal("0.1")),
        (Tagged, {"type": "Tagged", "userId": 1}, Tagged(1)),
        (Doubling, {"n": 1}, Doubling(1)),
        (Cat, {"fullName": " Tom "}, CAT),
        (dict, CAT, {"kind": "cat", "fullName": "Tom"}),
        (Tolerant, {"a": "1", "b": 2}, Tolerant(a=1)),
        (Legacy, {"old": 1}, Legacy(old=1)),
        (Open, {"more": (1,)}, Open(more=[1])),
        (pydantic.RootModel[list[int]], ["1"], pydantic.RootModel[list[int]]([1])),
        (bytes, b"a", b"a"),
        (File, {"content": "a"}, File(content=b"a")),
        (File, File(name="", content=b"a"), File(content=b"a")),
        (Patch, Patch(name="a", email=None), Patch(name="a")),
        (Cat, CAT, CAT),
        (float | Decimal, Decimal("0.1"), Decimal("0.1")),
        (list[float | Decimal], [1, 0.1], [1.0, 0.1]),
        (File, {"name": UUID(int=0)}, File(name=str(UUID(int=0)))),
        (Any, {"price": 0.1}, {"price": 0.1}),
    ],
)
def test_an_ordinary_conversion_gives_no_warning(kind, payload, arrives):
    assert arriving(echo(kind), payload) == arrives  # any warning fails a test
    assert returning(payload, kind) is payload


def test_a_payload_for_a_function_without_parameters_is_refused():
    with pytest.raises(InvalidRequest, match="no parameter"):
        request(App().task("a")(lambda: None), {"days": 3})


def test_without_a_payload_the_parameter_has_its_default():
    def cleanup(days: int = 30):
        return days

    task = App().task("cleanup", every_s=60)(cleanup)
    assert (run(task), run(task, 0)) == (30, 0)
    assert task.handler.arguments(task.schedule["payload"], CONTEXT) == (30,)


def purge(keep_days: int | None = 30):
    return [keep_days]


def unannotated(keep_days=30):
    return [keep_days]


def never_none(keep_days: int = 30):
    return [keep_days]


@pytest.mark.parametrize(("function", "for_none"), [(purge, None), (unannotated, None), (never_none, 30)])
def test_only_a_missing_payload_means_the_default_if_the_type_allows_none(function, for_none):
    task = App().task("purge", labels={"shop": "a"})(function)
    assert (run(task), run(task, None), run(task, 7)) == ([30], [for_none], [7])
    missing, given = request(task), request(task, None)
    assert (bytes(missing.payload), bytes(given.payload)) == (b"null", b"null")  # so used keys stay valid
    assert missing.labels == {"shop": "a"}
    assert given.labels.items() >= missing.labels.items()


def test_none_is_refused_if_the_labels_leave_no_room_for_it():
    task = App().task("purge", labels=dict.fromkeys("abcdefgh", "x"))(purge)
    with pytest.raises(InvalidRequest, match="label"):
        request(task, None)


@pytest.mark.parametrize(("options", "arrives"), [({}, 30), ({"payload": None}, None)])
def test_a_schedule_tells_none_from_a_missing_payload(options, arrives):
    task = App().task("purge", every_s=60, **options)(purge)
    context = dataclasses.replace(CONTEXT, labels=task.schedule.get("labels", {}))
    assert task.handler.arguments(task.schedule["payload"], context) == (arrives,)


@pytest.mark.parametrize(("function", "arrives"), [(purge, None), (unannotated, 30), (never_none, 30)])
async def test_a_plain_handler_gets_a_clients_none_if_its_type_names_none(function, arrives):
    assert (await run_handler(function, None)).result == [arrives]


def test_a_second_parameter_that_does_not_look_like_a_context_is_named_at_the_definition():
    def annotated(user_id, notify: bool): ...

    with pytest.raises(InvalidConfiguration, match="notify"):
        App().task("a")(annotated)
    with pytest.warns(RuntimeWarning, match="notify") as caught:
        App().task("a")(lambda user_id, notify: None)
    assert caught[0].filename == __file__
    App().task("a")(lambda user_id, ctx: None)


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Cat, CAT),
        (Cat | None, None),
        (dict[str, list[Cat]], {"a": [CAT]}),
        (list[Cat | Dog | int], [CAT, Dog(toys={}), 1]),
        (Annotated[Cat | Dog, Field(discriminator="kind")], Dog(toys={})),
        (Home, Home(CAT, NOON.date())),
        (Kennel, Kennel([Dog(toys={"ball": 1})])),
        (Aliases, Aliases(**{"in": NOON, "written": (0.1, Decimal("0.10"))})),
    ],
)
def test_a_model_is_a_payload_and_a_result(kind, value):
    task = echo(kind, kind)
    assert run(task, value) == succeeded(task, value) == value
    assert result_decoder(task.__wrapped__)(returned(value, Limits()).result) == value


def test_a_models_validator_refuses_at_the_call_and_at_the_worker_without_data():
    with pytest.raises(InvalidRequest, match=r"is blank.*\$\[\d\]\.fullName"):
        request(echo(list[Cat]), [{"fullName": " "}])
    with pytest.raises(InvalidPayload) as caught:
        echo(Dog).handler.arguments({"toys": {"private": " - at `$private"}}, CONTEXT)
    assert caught.value.at == "$.toys[...]"


class Stream(BaseModel):
    items: Iterable[int]


@pytest.mark.parametrize("make", [lambda: Open(data=[float("nan")]), lambda: Stream(items=iter([1]))])
def test_what_a_model_would_lose_is_refused(make):
    with pytest.raises(InvalidRequest, match="cannot be written"):
        request(echo(Any), make())


class Stranger: ...


class Deep(BaseModel):
    a: int = Field(validation_alias=AliasPath("x", 0))


@pytest.mark.parametrize(("kind", "part"), [(list[Stranger], "Stranger"), (Charge | Doubling, "union"), (Deep, "Deep")])
def test_a_result_type_that_cannot_be_stored_or_read_is_named_once_at_the_definition(kind, part):
    with pytest.warns(RuntimeWarning, match=part) as caught:
        echo(Any, kind)
    assert (len(caught), caught[0].filename) == (1, __file__)


def test_a_result_function_may_read_with_a_model_that_could_not_be_written():
    routed = with_decoded_result(deep, echo(Any).__wrapped__)
    assert routed(None, make_event({"x": [1]})) == 1


def deep(tx, event, result: Deep):
    return result.a


def test_a_plain_runner_names_a_result_type_that_cannot_be_stored():
    def handler(payload) -> Stranger: ...

    with pytest.warns(RuntimeWarning, match="Stranger"):
        WorkerRunner().handler("a")(handler)


@pytest.mark.parametrize("kind", [None, object, Awaitable[Charge], Literal["a"], Typed])
def test_other_result_types_pass(kind):
    assert run(echo(Any, kind), 1) == 1


@pytest.mark.parametrize(
    ("options", "error", "said"),
    [
        ({"cron": "61 * * * *"}, InvalidConfiguration, "minute"),
        ({"cron": ""}, InvalidConfiguration, "five fields"),
        ({"cron": "@daily", "zone": "Berlin"}, InvalidConfiguration, "Europe/Berlin"),
        ({"every_s": "60"}, InvalidConfiguration, "every_s.*number"),
        ({"every_s": 60, "zone": "UTC"}, InvalidConfiguration, "zone"),
        ({"every_s": 60, "overlap": "never"}, InvalidConfiguration, "overlap"),
        ({"every_s": 60, "catch_up_limit": 0}, InvalidConfiguration, "catch_up_limit"),
        ({"timeout_s": 0}, InvalidRequest, "^timeout_s.*seconds"),
        ({"timeout_s": timedelta(days=31)}, InvalidRequest, "^timeout_s.*seconds"),
        ({"attempt_timeout_s": 0.01}, InvalidRequest, "^attempt_timeout_s.*seconds"),
        ({"concurrency_key": lambda payload: "a"}, InvalidRequest, "concurrency_key.*function"),
        ({"max_retries": 3}, TypeError, "max_retries.*max_attempts"),
        ({"timezone": "UTC"}, TypeError, "timezone.* zone"),
    ],
)
def test_a_wrong_option_gets_its_cause_at_the_import(options, error, said):
    with pytest.raises(error, match=said):
        echo(Any, **options)


def test_a_zone_that_only_a_node_might_know_gives_a_warning():
    with pytest.warns(RuntimeWarning, match="zone"):
        echo(Any, cron="@daily", zone="Europe/Atlantis")


@pytest.mark.parametrize("value", ["8", None])
def test_a_concurrency_that_is_no_number_gets_its_cause(value):
    with pytest.raises(InvalidConfiguration, match="concurrency: must be an int"):
        App(concurrency=value)


def test_the_start_of_a_call_replaces_that_of_the_definition():
    assert request(echo(Any, delay_s=5), not_before=NOON).delay_ms is msgspec.UNSET
    assert request(echo(Any, not_before=NOON), delay_s=5).not_before is msgspec.UNSET
    assert request(echo(Any, delay_s=5), not_before=None).delay_ms == 5_000
    assert request(echo(Any, delay_s=5), delay_s=None).delay_ms is msgspec.UNSET


def test_a_long_attempt_gets_its_time():
    assert request(echo(Any, attempt_timeout_s=7_200)).task_timeout_ms == 7_200_000


def test_a_huge_payload_is_refused_before_it_is_decoded():
    decoded = []

    @dataclass
    class Counted:
        def __post_init__(self):
            decoded.append(1)

    with pytest.raises(InvalidRequest, match="exceed"):
        request(echo(list[Counted]), [{}] * 300_000)
    assert not decoded


LEAVES = [
    (int, [0, -7, 2**70]),
    (float, [0.1, 3, 1e22, 1.2345678901234568e16, 2**60 + 1, float("nan")]),
    (str, ["", "2.5", "支付\n"]),
    (bool, [True, False]),
    (bytes, [b"ab"]),
    (Decimal, [Decimal("0.10"), Decimal("12345678901234567890.123456789")]),
    (datetime, [NOON, NOON.replace(tzinfo=None), NOON.astimezone(ZoneInfo("Asia/Shanghai"))]),
    (timedelta, [timedelta(days=-1, microseconds=5)]),
    (UUID, [UUID(int=7)]),
    (Colour, [Colour.RED]),
    (frozenset[str], [frozenset("abc")]),
    (set[Decimal], [{Decimal("1.5"), Decimal(2)}]),
    (Any, [None, 2.5, {"a": [1, 0.25]}, Decimal("2.5"), NOON, {1: 2}, {"a"}, Colour.RED, b"a"]),
    (Charge, [Charge(1), Refund(1)]),
    (Cat | Dog, [CAT, Dog(toys={})]),
]
NAMES = (f"Made{number}" for number in itertools.count())


def generated(chance, depth):
    """Return a type and a value of it."""
    if depth == 0:
        kind, values = chance.choice(LEAVES)
        return kind, chance.choice(values)
    (a, x), (b, y) = (generated(chance, chance.randrange(depth)) for _ in range(2))
    shape = chance.choice(["list", "tuple", "dict", "keys", "optional", "dataclass", "struct", "model"])
    if shape == "dataclass":
        kind = dataclasses.make_dataclass(next(NAMES), [("a", a), ("b", b)])
        return kind, kind(x, y)
    if shape == "struct":
        kind = msgspec.defstruct(next(NAMES), [("a", a), ("b", b)], rename="upper")
        return kind, kind(x, y)
    if shape == "model":
        kind = pydantic.create_model(next(NAMES), a=(a, Field(alias="A")), b=(b, ...))
        return kind, kind(A=x, b=y)
    return {
        "list": (list[a], [x, x]),
        "tuple": (tuple[a, b], (x, y)),
        "dict": (dict[str, a], {"z": x, "a": x}),
        "keys": (dict[int, a], {10: x, 9: x}),
        "optional": (a | None, chance.choice([x, None])),
    }[shape]


@pytest.mark.medium
def test_all_four_steps_see_equal_values_or_the_call_says_why_not():
    equal, explained = 0, 0
    for seed in range(250):
        try:
            kind, value = generated(random.Random(seed), 3)
            with warnings.catch_warnings(action="ignore"):
                task = echo(kind, kind)
        except (pydantic.PydanticUserError, pydantic.ValidationError, InvalidConfiguration):
            continue  # Pydantic cannot have a Struct
        try:
            arrived = run(task, value)
        except (InvalidRequest, RuntimeWarning):
            explained += 1
            with warnings.catch_warnings(action="ignore"), suppress(InvalidRequest):
                assert run(task, value) != value, f"a false alarm with seed {seed}"
            continue
        result = succeeded(task, arrived)
        assert arrived == result == run(task, result) == value, seed
        equal += 1
    assert equal > 150
    assert explained > 10
