"""A value is stored as it was given, or EncodingError names its field and the cause."""

import enum
import math
import threading
import time as clock
from collections.abc import Iterator
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Any
from uuid import UUID, uuid4

import pydantic
import pytest
from google.protobuf.descriptor_pb2 import UninterpretedOption

from penstock.client import Schema
from penstock.client.schemas.codec import EncodingError, head_of

pytestmark = pytest.mark.long

WEST = timezone(timedelta(hours=-8))
NOON = datetime(2026, 1, 31, 12, tzinfo=UTC)
NAIVE = NOON.replace(tzinfo=None)
ODD = 2**53 + 1


def logical(kind: str, name: str, /, **more: Any) -> dict[str, Any]:
    return {"type": kind, "logicalType": name, **more}


MILLIS, DAY = logical("long", "timestamp-millis"), logical("int", "date")
LOCAL = logical("long", "local-timestamp-micros")
PRICE = logical("bytes", "decimal", precision=4, scale=2)


def through(schema: Schema[Any], value: Any) -> Any:
    codec = schema.codec(schema.format)
    return schema.decoder(codec.schema)(head_of(1) + codec.encode(value))


def row(kind: Any) -> Schema[Any]:
    return Schema({"type": "record", "name": "Row", "fields": [{"name": "x", "type": kind}]})


@pytest.fixture
def in_the_west(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "PST8")
        clock.tzset()
        yield
    clock.tzset()


@pytest.mark.usefixtures("in_the_west")
@pytest.mark.parametrize(
    ("kind", "given", "read"),
    [
        (MILLIS, NAIVE, NOON),
        (["null", logical("long", "timestamp-micros")], NAIVE, NOON),
        ({"type": "map", "values": {"type": "array", "items": MILLIS}}, {"a": [NAIVE]}, {"a": [NOON]}),
        (MILLIS, NOON.replace(microsecond=123456), NOON.replace(microsecond=123000)),
        (MILLIS, NOON.astimezone(WEST), NOON),
        (LOCAL, NOON, NAIVE),
        (DAY, NAIVE.replace(hour=0), NOON.date()),
        ([DAY, MILLIS], NOON.replace(hour=0), NOON.replace(hour=0)),
        ([DAY, "string"], "2026-01-31", "2026-01-31"),
        ([DAY, "string"], "soon", "soon"),
        ([MILLIS, "double"], 5, 5.0),
        (["double", "long"], ODD, ODD),
        (["float", "double"], 0.1, 0.1),
        ([{"type": "array", "items": "int"}, "bytes"], b"a", b"a"),
        (["null", {"type": "array", "items": "int"}], (1, 2), [1, 2]),
        ("double", 2**60, float(2**60)),
        ("float", 0.1, 0.10000000149011612),
        ("float", math.inf, math.inf),
    ],
)
def test_an_avsc_stores_the_value(kind: Any, given: Any, read: Any) -> None:
    assert repr(through(row(kind), {"x": given})) == repr({"x": read})


@pytest.mark.parametrize(
    ("kind", "given", "cause"),
    [
        ("double", ODD, "a double would round this integer to 9007199254740992"),
        (["null", "string", "double"], ODD, "a double would round"),
        ({"type": "array", "items": "float"}, [2**24 + 1], "a float would round"),
        ("float", 1e300, "too large for a float"),
        ("double", 10**400, "too large for a double"),
        (DAY, NOON, "cannot hold its time of day"),
        (DAY, datetime(2026, 1, 31, tzinfo=WEST), "cannot hold its time zone"),
        (LOCAL, NOON.astimezone(WEST), "cannot hold its time zone"),
        (logical("int", "time-millis"), time(9, tzinfo=WEST), "cannot hold its time zone"),
        (PRICE, Decimal("0.125"), "[Ss]cale"),
        (PRICE, Decimal("NaN"), "a decimal cannot hold"),
        ("string", "\ud800", "UTF-8 cannot hold"),
        (["null", "long", "string"], 1.5, "not null or long or string"),
    ],
)
def test_an_avsc_refuses_what_it_would_change(kind: Any, given: Any, cause: str) -> None:
    with pytest.raises(EncodingError, match=rf"Row\.x is .*{cause}"):
        through(row(kind), {"x": given})


def test_the_days_of_a_duration_become_no_months() -> None:
    kind = logical("fixed", "duration", name="Span", size=12)
    assert row(kind).codec("avro").encode({"x": timedelta(days=45)}) == bytes([0, 0, 0, 0, 45, 0, 0, 0, 0, 0, 0, 0])


def test_a_dictionary_takes_the_record_that_has_just_its_fields() -> None:
    number = {"name": "a", "type": "int"}
    wide = {"type": "record", "name": "Wide", "fields": [number, {"name": "b", "type": "int", "default": 0}]}
    assert through(row([wide, {"type": "record", "name": "Narrow", "fields": [number]}]), {"x": {"a": 1}}) == {
        "x": {"a": 1}
    }


@dataclass
class Order:
    amount: int


@dataclass
class Refund(Order):
    reason: str


class Base(pydantic.BaseModel):
    amount: int


class Derived(Base):
    reason: str


class Loose(pydantic.BaseModel, extra="allow"):
    kind: str


@dataclass
class Payment:
    amount: int
    is_paid: bool = field(default=False, init=False)


@dataclass
class Event:
    id: UUID = field(default_factory=uuid4, init=False)


@dataclass
class Computed:
    amounts: list[float]
    total: float = field(init=False)

    def __post_init__(self) -> None:
        self.total = sum(self.amounts)


def paid() -> Payment:
    payment = Payment(5)
    payment.is_paid = True
    return payment


def whole(kind: Any, value: Any, format_: Any) -> tuple[Schema[Any], Any]:
    model = make_dataclass("Whole", [("part", kind)])
    return Schema(model, format=format_), model(value)


@pytest.mark.parametrize("format_", ["avro", "json"])
@pytest.mark.parametrize(
    ("kind", "given", "cause"),
    [
        (Order, Refund(5, "broken"), "Refund has fields that Order lacks, and they would be lost: reason"),
        (list[Order | None], [Refund(5, "broken")], "would be lost: reason"),
        (dict[str, Base | int], {"a": Derived(amount=5, reason="broken")}, "would be lost: reason"),
        (list[Order], [Payment(5)], "is no Order"),
        (Payment, paid(), "is_paid is True, but readers would get False"),
        (Event, Event(), "id is UUID.*, but readers would get UUID"),
        (float, ODD, "a double would round"),
        (list[float | None], [0.5, ODD], "a double would round"),
        (str, None, "None"),
        (list[int], [None], "None"),
    ],
)
def test_a_class_refuses_what_would_be_lost(kind: Any, given: Any, cause: str, format_: str) -> None:
    with pytest.raises(EncodingError, match=f"part.*{cause}"):
        through(*whole(kind, given, format_))


@pytest.mark.parametrize(
    ("format_", "kind", "given", "cause"),
    [
        ("avro", Loose, Loose(kind="login", user="ada"), "extra fields, which Avro would lose: user"),
        ("avro", time, time(9, tzinfo=WEST), "cannot hold its time zone"),
        ("avro", date, NOON, "cannot hold its time of day"),
        ("avro", datetime, 1_700_000_000, "is no datetime"),
        ("avro", date, 20260131, "is no date"),
        ("avro", time, 9, "is no time"),
        ("avro", Decimal, b"1.5", "is no Decimal"),
        ("avro", UUID, "abc", "is no UUID"),
        ("avro", list[int], 5, "is no list"),
        ("avro", dict[str, Order], [], "is no dictionary"),
        ("json", float, math.nan, "not JSON compliant"),
        ("json", float | str, math.nan, "not JSON compliant"),
        ("json", dict[str, Any], {"a": [math.inf]}, "not JSON compliant"),
        ("json", Loose, Loose(kind="login", ratio=math.nan), "not JSON compliant"),
        ("json", pydantic.SecretStr, pydantic.SecretStr("key"), "would be stored as asterisks"),
    ],
)
def test_each_format_refuses_what_it_cannot_hold(format_: str, kind: Any, given: Any, cause: str) -> None:
    with pytest.raises(EncodingError, match=f"part.*{cause}"):
        through(*whole(kind, given, format_))


@pytest.mark.parametrize("format_", ["avro", "json"])
def test_ordinary_objects_pass(format_: str) -> None:
    with_methods = type("WithMethods", (Order,), {})
    for kind, given, read in [
        (Computed, Computed([1, 2.5]), Computed([1, 2.5])),
        (Payment, Payment(5), Payment(5)),
        (Loose, Loose(kind="login"), Loose(kind="login")),
        (Order, with_methods(5), Order(5)),
        (Order | Refund, Refund(5, "broken"), Refund(5, "broken")),
        (float, 5, 5.0),
        (str, "*" * 10, "*" * 10),
    ]:
        assert through(*whole(kind, given, format_)).part == read


def test_what_is_no_part_of_the_value_need_not_be_sent() -> None:
    @dataclass
    class Guarded:
        amount: float
        lock: Any = field(default_factory=threading.Lock, init=False)
        seen: int = field(default=0, init=False, compare=False)
        ratio: float = field(default_factory=lambda: float("nan"), init=False)

    given = Guarded(1)
    given.seen = 3
    assert through(Schema(Guarded), given).amount == 1


def test_json_keeps_what_it_can_hold() -> None:
    rights = enum.Flag("Rights", ["READ", "WRITE"])
    for kind, given in [
        (Loose, Loose(kind="login", user="ada")),
        (time, time(9, tzinfo=WEST)),
        (int | float, ODD),
        (rights, rights.READ),
        (pydantic.JsonValue, {"a": [None, ODD, 0.5]}),
    ]:
        assert through(*whole(kind, given, "json")).part == given


@pytest.mark.parametrize("given", [math.nan, Decimal(1), NOON, "\ud800"])
def test_a_json_schema_names_the_field_that_json_cannot_hold(given: Any) -> None:
    with pytest.raises(EncodingError, match=r"a\.1: "):
        through(Schema({"type": "object"}), {"a": [1, given]})


def test_protobuf_names_a_missing_field() -> None:
    with pytest.raises(EncodingError, match="missing required fields: is_extension"):
        through(Schema(UninterpretedOption.NamePart), UninterpretedOption.NamePart(name_part="a"))
