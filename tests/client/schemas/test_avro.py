"""Python types in Avro: what goes in comes out, and what does not fit is refused by name."""

import json
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any, Literal
from uuid import UUID, uuid4

import pydantic
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from penstock.client import InvalidSchemaError, Schema
from penstock.client.schemas.codec import EncodingError, SchemaText, head_of
from tests.client.schemas.models import Address, Card, Cash, Color, Order

pytestmark = pytest.mark.long

TIMES = st.datetimes(timezones=st.just(UTC))
LONGS = st.integers(-(1 << 63), (1 << 63) - 1)
TEXTS = st.text(st.characters(exclude_categories=["Cs"]))
PRICES = st.decimals(allow_nan=False, allow_infinity=False, places=4, min_value=-(10**20), max_value=10**20)
ORDERS = st.recursive(
    st.builds(
        Order,
        id=st.uuids(),
        placed=TIMES,
        due=st.dates(),
        price=PRICES,
        color=st.sampled_from(Color),
        address=st.builds(Address, street=TEXTS, zipCode=TEXTS),
        payment=st.none() | st.builds(Card, TEXTS) | st.builds(Cash, st.decimals(0, 1000, places=2)),
        cents=LONGS,
        state=st.sampled_from(["open", "done"]),
        retries=st.sampled_from([1, 2, 3]),
        at=st.times(),
        weight=st.floats(allow_nan=False),
        paid=st.booleans(),
        note=st.none() | TEXTS,
        mixed=LONGS | TEXTS | st.lists(st.booleans()),
        raw=st.binary(),
        tags=st.lists(TEXTS),
        prices=st.dictionaries(TEXTS, PRICES),
        numbers=st.sets(LONGS),
        history=st.lists(TIMES).map(tuple),
    ),
    lambda orders: st.builds(
        Order,
        id=st.uuids(),
        placed=TIMES,
        due=st.dates(),
        price=PRICES,
        color=st.just(Color.RED),
        address=st.just(Address(street="x")),
        payment=st.none(),
        parts=st.lists(orders, max_size=2),
        former=st.none() | orders,
    ),
    max_leaves=4,
)
CODEC = Schema(Order).codec("avro")


def through(kind: Any, value: Any, written: SchemaText | None = None, by: Any = None) -> Any:
    """Write a value with the schema of `by`, and read it with that of `kind`."""
    codec, writer = Schema(kind).codec("avro"), Schema(by or kind).codec("avro")
    return codec.decoder(written or writer.schema)(head_of(1) + writer.encode(value))


@settings(max_examples=60, deadline=None)
@given(ORDERS)
def test_what_is_written_is_read(order: Order) -> None:
    assert CODEC.decoder(CODEC.schema)(head_of(1) + CODEC.encode(order)) == order


@pytest.mark.parametrize(
    ("kind", "value"),
    [(str, "text"), (int, 5), (bytes, b"\0\1"), (list[Card], [Card("1")]), (dict[str, int], {"a": 1}), (UUID, uuid4())],
)
def test_a_schema_may_be_any_type(kind: Any, value: Any) -> None:
    assert through(kind, value) == value


def test_defaults_stand_in_the_schema() -> None:
    fields = {one["name"]: one.get("default", "none") for one in json.loads(CODEC.schema.text)["fields"]}
    assert {name: value for name, value in fields.items() if value != "none"} == {
        "cents": 5,
        "state": "open",
        "retries": 1,
        "at": 45_000_000_000,
        "weight": 0.5,
        "paid": False,
        "note": None,
        "mixed": "x",
        "raw": "\xff\0",
        "tags": [],
        "prices": {},
        "numbers": [],
        "history": [1_577_836_800_000_000],
        "parts": [],
        "former": None,
    }


def test_a_new_reader_gets_its_defaults_and_an_old_one_leaves_out_what_is_new() -> None:
    old = make_dataclass("Order", [("id", int)])
    added = [
        ("id", int),
        ("when", datetime, field(default=datetime(2020, 1, 1, tzinfo=UTC))),
        ("cash", Cash, field(default_factory=Cash)),
        ("tags", list[str], field(default_factory=list)),
        ("price", Decimal, field(default=Decimal("2.5"))),
        ("color", Color, field(default=Color.BLUE)),
    ]
    new = make_dataclass("Order", added)
    assert through(new, old(7), by=old) == new(7)
    assert through(old, new(8), by=new) == old(8)


def test_a_new_id_for_each_object_is_no_default() -> None:
    kind = make_dataclass("Thing", [("id", UUID, field(default_factory=uuid4))])
    assert "default" not in json.loads(Schema(kind).codec("avro").schema.text)["fields"][0]


def test_a_field_that_becomes_a_union_reads_what_was_written_before() -> None:
    old = make_dataclass("Bill", [("by", Card)])
    new = make_dataclass("Bill", [("by", Cash | Card | None)])
    assert through(new, old(Card("1")), by=old) == new(Card("1"))


def test_models_of_pydantic_check_what_is_read() -> None:
    class Age(pydantic.BaseModel):
        years: int

    class Limited(pydantic.BaseModel):
        years: int = pydantic.Field(ge=0)

    Limited.__name__ = "Age"
    with pytest.raises(pydantic.ValidationError):
        through(Limited, Age(years=-1), by=Age)


def test_dataclasses_of_pydantic_have_their_defaults() -> None:
    @pydantic.dataclasses.dataclass
    class Count:
        number: int = pydantic.Field(default=5)

    assert json.loads(Schema(Count).codec("avro").schema.text)["fields"][0]["default"] == 5
    assert through(Count, Count(7)) == Count(7)


def test_types_of_pydantic_are_those_of_their_values() -> None:
    class Visit(pydantic.BaseModel):
        page: pydantic.HttpUrl
        at: pydantic.AwareDatetime
        born: pydantic.PastDate | None = None
        cost: Decimal = pydantic.Field(max_digits=6, decimal_places=2)
        times: pydantic.PositiveInt = 1

    visit = Visit(page=pydantic.HttpUrl("http://a.example/x"), at=datetime.now(UTC), cost=Decimal("1.25"))
    assert through(Visit, visit) == visit
    types = {one["name"]: one["type"] for one in json.loads(Schema(Visit).codec("avro").schema.text)["fields"]}
    assert (types["page"], types["times"], types["cost"]["precision"]) == ("string", "long", 6)


@pytest.mark.parametrize(
    ("kind", "value", "message"),
    [
        (int, 12.7, "12.7.*not long"),
        (int, 1 << 63, "not long"),
        (int, True, "not long"),
        (int, None, "None.*not long"),
        (bool, "no", "not boolean"),
        (str, b"x", "not string"),
        (str, "\ud800", "surrogates"),
        (list[str], "ab", "is no list"),
        (Decimal, 1.5, "not decimal"),
        (Decimal, Decimal("0.1234567891"), "cale"),
        (datetime, datetime(2020, 1, 1), "part: .* has no time zone"),  # noqa: DTZ001 - it is refused
        (Color, "RED", "part: 'RED' is no Color"),
        (Literal["a", "b"], "c", "part: 'c' is no"),
        (Card, "1", "part: '1' is no Card"),
        (Card | None, Card(5), "number.*not string"),
        (Card | Cash, 5, "part: 5 has none of the types"),
    ],
)
def test_a_value_of_another_type_is_refused_and_named(kind: Any, value: Any, message: str) -> None:
    whole = make_dataclass("Whole", [("part", kind)])
    with pytest.raises(EncodingError, match=message):
        Schema(whole).codec("avro").encode(whole(value))


@pytest.mark.parametrize(
    ("kind", "message"),
    [
        (Any, "Whole.part has the type Any, which has no schema"),
        (dict[int, str], "Whole.part has keys of the type int"),
        (tuple[int, str], "Whole.part has the type"),
        (int | datetime, "Whole.part allows several types that are all long"),
        (Literal[1, "a"], "Whole.part is a Literal of several types"),
        (list[Any], "Whole.part has the type"),
        (object, "Whole.part has the type object"),
    ],
)
def test_a_type_without_a_schema_is_refused_and_named(kind: Any, message: str) -> None:
    with pytest.raises(TypeError, match=message.replace("[", r"\[")):
        Schema(make_dataclass("Whole", [("part", kind)]))


def test_two_types_with_one_name_are_refused() -> None:
    other = make_dataclass("Card", [("x", int)])
    with pytest.raises(TypeError, match="two different types of the schema have the name Card"):
        Schema(make_dataclass("Whole", [("a", Card), ("b", other)]))


def test_a_namespace_is_that_of_all_types() -> None:
    @dataclass
    class Bill:
        by: Card | Cash
        again: Card | None = None

    schema: Schema[Any] = Schema(Bill, namespace="com.example")
    codec = schema.codec("avro")
    assert json.loads(codec.schema.text)["name"] == "com.example.Bill"
    bill = Bill(Cash(Decimal("2")), Card("3"))
    assert codec.decoder(codec.schema)(head_of(1) + codec.encode(bill)) == bill


def record(name: str, **types: Any) -> dict[str, Any]:
    fields = [{"name": field, "type": kind} for field, kind in types.items()]
    return {"type": "record", "name": name, "namespace": "n", "fields": fields}


def test_a_plain_schema_takes_dictionaries() -> None:
    schema = record("R", a="long", b="string")
    schema["fields"][1]["default"] = ""
    codec = Schema(schema).codec("avro")
    assert codec.decoder(codec.schema)(head_of(1) + codec.encode({"a": 1})) == {"a": 1, "b": ""}
    for wrong, message in [({"a": 1, "c": 2}, "more fields.*c"), ({}, "a is"), ({"a": 1.5}, "n.R.a is 1.5, not long")]:
        with pytest.raises(EncodingError, match=message):
            codec.encode(wrong)


def test_references_are_followed() -> None:
    inner = SchemaText("avro", json.dumps(record("In", x="int")))
    outer = json.dumps(record("Out", i="n.In"))
    read = Schema.as_written().decoder(SchemaText("avro", outer, {"n.In": inner}))
    assert read(head_of(1) + b"\x0a") == {"i": {"x": 5}}


@pytest.mark.parametrize(
    "text", ['{"type": "record"}', '{"type": "recrd", "name": "A"}', '{"fields": ', '["n.Missing"]']
)
def test_an_invalid_schema_is_refused(text: str) -> None:
    with pytest.raises(InvalidSchemaError, match="no Avro schema"):
        Schema(text, format="avro")
