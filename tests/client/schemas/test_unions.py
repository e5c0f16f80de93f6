"""A record comes as the class that was written, wherever its union stands, and whatever has changed since."""

import enum
import json
from collections.abc import Callable
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime
from typing import Annotated, Any, Literal

import pydantic
import pytest
from typing_extensions import TypedDict

from penstock.client import Schema
from penstock.client.schemas.codec import EncodingError, SchemaText, head_of
from penstock.v1.topic_service_pb2 import CreateTopicRequest, ReplicaAssignment

pytestmark = pytest.mark.long


def made(name: str, /, **fields: Any) -> Any:
    """Make a dataclass. A pair is a field's type and its default."""
    return make_dataclass(
        name,
        [(key, one[0], field(default=one[1])) if type(one) is tuple else (key, one) for key, one in fields.items()],
    )


Paid, Cancelled = made("Paid", order=int), made("Cancelled", order=int)
Refunded = made("Refunded", order=int, reason=(str, ""))
Shipped = made("Shipped", parcel=str)
NewPaid = made("Paid", order=int, reason=(str, "none"))
"""A later version of Paid, which has the fields of Refunded."""
NOON = datetime(2026, 1, 31, 12, tzinfo=UTC)


def through(written: Any, value: Any, read: Any, format_: Any = "avro") -> Any:
    codec = Schema(written, format=format_).codec(format_)
    return Schema(read).decoder(codec.schema)(head_of(1) + codec.encode(value))


def placed(place: str, kind: Any) -> tuple[Any, Callable[[Any], Any]]:
    """Return a type that has `kind` in a place, and a function that puts a value there."""
    if place in ("field", "second field"):
        whole = made("Whole", part=kind) if place == "field" else made("Whole", first=list[kind], part=kind)
        return whole, whole if place == "field" else lambda value: whole([value], value)
    return {
        "top": (kind, lambda value: value),
        "optional": (kind | None, lambda value: value),
        "beside a number": (kind | int, lambda value: value),
        "list": (list[kind], lambda value: [value]),
        "map": (dict[str, kind | None], lambda value: {"a": value, "b": None}),
    }[place]


@pytest.fixture(params=["top", "optional", "beside a number", "field", "second field", "list", "map"])
def place(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture(params=["avro", "json"])
def format_(request: pytest.FixtureRequest) -> str:
    return request.param


def test_a_record_keeps_its_class(place: str, format_: str) -> None:
    cases = [
        (Cancelled, Cancelled(1), Paid | Cancelled, Cancelled(1)),
        (Paid, Paid(1), Paid | Cancelled, Paid(1)),
        (Refunded | Paid, Paid(1), Refunded | Paid, Paid(1)),
        (Paid | Refunded, Refunded(1, "x"), Paid | Refunded, Refunded(1, "x")),
        (Paid | Shipped, Paid(1), Paid, Paid(1)),
        (Paid | Shipped, Paid(1), Cancelled | Shipped | Paid, Paid(1)),
        (Paid | Shipped, Paid(1), Cancelled | NewPaid, NewPaid(1)),
        (NewPaid | Shipped, NewPaid(1, "x"), Refunded | Paid, Paid(1)),
        (NewPaid, NewPaid(1, "x"), Refunded | Paid, Paid(1)),
    ]
    if format_ == "avro":
        cases.append((Paid | Cancelled, Cancelled(1), Paid | Cancelled, Cancelled(1)))
        cases.append((Paid | Cancelled, Cancelled(1), Cancelled, Cancelled(1)))
    for written, value, read, wanted in cases:
        (writer, put), (reader, expect) = placed(place, written), placed(place, read)
        assert through(writer, put(value), reader, format_) == expect(wanted)


def test_a_class_that_the_reader_lacks_is_named_and_becomes_no_other(place: str, format_: str) -> None:
    for written, read in [(Paid | Refunded, Paid), (Paid | Refunded, Paid | Shipped), (Refunded, Paid | Shipped)]:
        writer, put = placed(place, written)
        with pytest.raises(ValueError, match=r"was written as Refunded, but the consumer has .*Paid"):
            through(writer, put(Refunded(1, "x")), placed(place, read)[0], format_)


def test_a_class_becomes_no_other_that_has_its_fields(place: str, format_: str) -> None:
    writer, put = placed(place, Cancelled | Shipped)
    for read in (Paid, Paid | made("Note", text=str), Paid | made("Parcel", parcel=str)):
        with pytest.raises(ValueError, match=r"was written as Cancelled, but the consumer has .*Paid"):
            through(writer, put(Cancelled(1)), placed(place, read)[0], format_)


def test_a_union_refuses_a_subclass_that_it_does_not_name(place: str, format_: str) -> None:
    prepaid = type("Prepaid", (Paid,), {})
    writer, put = placed(place, Paid | Shipped)
    with pytest.raises(EncodingError, match="Prepaid would come as its base class Paid"):
        through(writer, put(prepaid(1)), writer, format_)


def test_a_subclass_with_the_same_fields_passes_where_there_is_no_choice(format_: str) -> None:
    for kind in (Paid, Paid | None):
        assert through(kind, type("Prepaid", (Paid,), {})(1), kind, format_) == Paid(1)


def test_a_root_model_is_read_by_its_class(place: str, format_: str) -> None:
    for kind, value in [(Paid | Shipped, Shipped("a")), (list[str], ["a"]), (dict[str, str], {"root": "a"})]:
        root = type("Root", (pydantic.RootModel[kind],), {})
        whole, put = placed(place, root)
        assert through(whole, put(root(value)), whole, format_) == put(root(value))


def test_a_union_in_a_class_that_contains_itself(format_: str) -> None:
    tree = Tree([Tree([Paid(1)]), Refunded(2), Paid(3)])
    assert through(Tree, tree, Tree, format_) == tree


@dataclass
class Tree:
    parts: list[Tree | Refunded | Paid]


def test_classes_that_share_a_literal_are_read_one_by_one() -> None:
    first, second = (made(name, state=Literal["open", "done"]) for name in ("First", "Second"))
    assert through(first | second, second("done"), second) == second("done")


def test_the_default_of_a_new_union_has_its_class() -> None:
    old = made("Whole", number=int)
    part = field(default_factory=lambda: Cancelled(7))
    parts = field(default_factory=lambda: [Paid(8)])
    new = make_dataclass(
        "Whole", [("number", int), ("part", Paid | Cancelled, part), ("parts", list[Paid | Cancelled], parts)]
    )
    assert through(old, old(1), new) == new(1, Cancelled(7), [Paid(8)])


class Color(enum.Enum):
    RED = 1


@pytest.mark.parametrize(
    ("kind", "values"),
    [
        (float | int, [5, 2**53 + 1, 0.5]),
        (bytes | str, ["é", b"\xff"]),
        (str | bytes, ["é", b"\xff"]),
        (date | datetime, [NOON, NOON.replace(hour=0), NOON.date()]),
        (datetime | float, [NOON, 0.5]),
        (Paid | dict[str, int], [Paid(1), {"order": 1}]),
        (list[int] | dict[str, int], [[1], {"order": 1}]),
        (Color | int, [Color.RED, 1]),
        (Annotated[Paid | Cancelled, "a note"] | None, [Cancelled(1), None]),
    ],
)
def test_other_values_keep_their_types_too(kind: Any, values: list[Any]) -> None:
    old, new = made("Whole", a=kind, b=kind), made("Whole", a=kind, b=kind, c=(int, 0))
    for value in values:
        for read in (old, new):
            assert repr(through(old, old(value, value), read)) == repr(read(value, value))


# ---- Names in Avro.


def record(name: str, *fields: str, **more: Any) -> dict[str, Any]:
    return {"type": "record", "name": name, "fields": [{"name": one, "type": "long"} for one in fields], **more}


def test_an_alias_chooses_the_branch_after_a_full_name() -> None:
    def marked(name: str, **more: Any) -> dict[str, Any]:
        mark = {"name": "read_as", "type": "string", "default": name}
        return record(name, **more) | {"fields": [mark]}

    reader = [marked("b.Event"), marked("New", aliases=["Old", "a.Event"]), marked("a.Event")]
    written = [record("Old"), record("a.Event"), record("b.Event")]
    assert [through(written, (one["name"], {}), reader)["read_as"] for one in written] == ["New", "a.Event", "b.Event"]


def test_a_namespace_counts_only_where_it_tells_two_classes_apart() -> None:
    assert through(record("shop.Cancelled", "order"), {"order": 1}, Paid | Cancelled) == Cancelled(1)
    codec = Schema([record("a.Paid", "order"), record("b.Paid", "order")]).codec("avro")
    read = Schema(Paid, namespace="b").decoder(codec.schema)
    assert read(head_of(1) + codec.encode(("b.Paid", {"order": 1}))) == Paid(1)
    with pytest.raises(ValueError, match=r"written as a\.Paid, but the consumer has b\.Paid"):
        read(head_of(1) + codec.encode(("a.Paid", {"order": 1})))


def test_a_missing_field_is_named() -> None:
    with pytest.raises(ValueError, match="Paid was written without the field reason, which has no default"):
        through(Paid, Paid(1), made("Paid", order=int, reason=str))


def test_protobuf_has_no_union_of_classes() -> None:
    with pytest.raises(TypeError, match="Protobuf class CreateTopicRequest, which cannot be part of another type"):
        Schema(CreateTopicRequest | ReplicaAssignment)


# ---- JSON, which does not name an object's class.

TaggedPaid = made("Paid", order=int, kind=(Literal["paid"], "paid"))
TaggedCancelled = made("Cancelled", order=int, kind=(Literal["cancelled"], "cancelled"))


def test_json_refuses_classes_that_look_alike(place: str) -> None:
    with pytest.raises(TypeError, match=r"JSON cannot tell Paid from Cancelled.*Literal"):
        Schema(placed(place, Paid | Cancelled)[0], format="json")


@pytest.mark.parametrize(
    "kind",
    [
        list[Paid] | list[Cancelled],
        Paid | dict[str, int],
        Paid | made("Other", order=float),
        made("A", kind=(str, "a")) | made("B", kind=(str, "b")),
    ],
)
def test_json_refuses_other_unions_whose_objects_look_alike(kind: Any) -> None:
    with pytest.raises(TypeError, match="JSON cannot tell"):
        Schema(kind, format="json")


def test_json_tells_classes_apart_by_tags_types_and_inner_classes() -> None:
    text, outer, other = made("Text", order=str), made("Outer", part=Paid), made("Other", part=Refunded)
    for kind, value in [
        (TaggedPaid | TaggedCancelled, TaggedCancelled(1)),
        (Paid | text, text("1")),
        (outer | other, other(Refunded(1))),
        (other | outer, outer(Paid(1))),
    ]:
        assert through(kind, value, kind, "json") == value


def test_json_finds_a_union_in_any_container() -> None:
    either = Refunded | Paid
    typed = TypedDict("typed", {"part": either})  # noqa: UP013 - its type is a variable
    root = pydantic.RootModel[either]
    for kind, value in [
        (tuple[int, either], (1, Paid(1))),
        (list[typed], [{"part": Paid(1)}]),
        (root, root(Paid(1))),
        (list[Refunded] | list[Paid], [Paid(1)]),
    ]:
        schema = Schema(kind, format="json")
        assert schema.decoder(schema.codec("json").schema)(head_of(1) + schema.codec("json").encode(value)) == value


def test_a_class_keeps_its_fields_in_a_union_with_its_base(format_: str) -> None:
    base = made("Base", amount=float, part=Paid)
    derived = make_dataclass("Derived", [("reason", str)], bases=(base,))
    plain_part = type("PlainPaid", (Paid,), {})
    for value in (derived(5, Paid(1), "x"), derived(5, plain_part(1), "x")):
        assert through(derived | base, value, base | derived, format_) == derived(5, Paid(1), "x")
        if format_ == "avro":
            assert through(base | derived, value, base | derived) == derived(5, Paid(1), "x")
        else:
            with pytest.raises(EncodingError, match=r"as its base class: write the union as Derived \| Base"):
                through(base | derived, value, base | derived, "json")
    exact = derived(5.0, Paid(1), "x")
    assert through(base | derived, exact, base | derived, format_) == exact


def test_a_json_reader_may_have_other_names_where_that_is_unambiguous() -> None:
    view = made("View", order=int)
    tagged = made("Payment", order=int, kind=Literal["paid"])
    assert through(Paid, Paid(1), view, "json") == view(1)
    assert through(TaggedPaid | TaggedCancelled, TaggedPaid(1), tagged, "json") == tagged(1, "paid")
    assert through(TaggedPaid, TaggedPaid(1), TaggedCancelled | tagged, "json") == tagged(1, "paid")
    with pytest.raises(ValueError, match="written as Cancelled, but the consumer has Payment"):
        through(TaggedPaid | TaggedCancelled, TaggedCancelled(1), tagged, "json")


def read_json(written: Any, value: Any, read: Any, **uses: Any) -> Any:
    used = {name: SchemaText("json", json.dumps(one)) for name, one in uses.items()}
    return Schema(read).decoder(SchemaText("json", json.dumps(written), used))(head_of(1) + json.dumps(value).encode())


def test_json_of_other_writers_is_read_by_its_data_where_its_schema_has_no_classes() -> None:
    event = {"type": "object", "title": "Event", "properties": {"kind": {"type": "string"}}}
    assert read_json(event, {"kind": "cancelled", "order": 1}, TaggedPaid | TaggedCancelled) == TaggedCancelled(1)
    assert read_json({"type": "object"}, {"parcel": "a"}, Paid | Shipped) == Shipped("a")
    with pytest.raises(ValueError, match="but the consumer has Paid or Cancelled"):
        read_json({"type": "object"}, {"order": 1}, Paid | Cancelled)


def test_json_whose_writer_had_classes_that_look_alike_is_undecodable() -> None:
    paid, cancelled = (pydantic.TypeAdapter(kind).json_schema() for kind in (Paid, Cancelled))
    written = {"oneOf": [{"$ref": "paid"}, {"$ref": "cancelled"}]}
    with pytest.raises(ValueError, match="written as Paid or as Cancelled, which its JSON does not tell apart"):
        read_json(written, {"order": 1}, Paid | Cancelled, paid=paid, cancelled=cancelled)


# ---- JSON of classes that write other keys than their schema has.


def model(name: str, extra: Any = None, /, **fields: Any) -> Any:
    return pydantic.create_model(name, __config__={"extra": extra}, **fields)


EXCLUDED = (str, pydantic.Field("", exclude=True))
User, Login = model("User", id=int), model("Login", id=int, password=EXCLUDED)
Noted = model("Noted", id=int, note=(str | None, pydantic.Field(None, exclude_if=lambda note: note is None)))


class Doubled(pydantic.BaseModel):
    id: int

    @pydantic.computed_field
    def twice(self) -> int:
        return 2 * self.id


class Sparse(pydantic.BaseModel):
    id: int
    note: str | None = None

    @pydantic.model_serializer(mode="wrap")
    def without_none(self, write: Any) -> Any:
        return {name: value for name, value in write(self).items() if value is not None}


@pytest.mark.parametrize(
    ("one", "other", "stored"),
    [
        (Login, User, {"id": 1}),
        (Noted, User, {"id": 1}),
        (made("Login", id=int, password=(Annotated[str, pydantic.Field(exclude=True)], "")), User, {"id": 1}),
        (Doubled, model("Pair", id=int, twice=int), {"id": 1, "twice": 2}),
        (model("Outer", part=Login), model("Other", part=User), {"part": {"id": 1}}),
    ],
)
def test_json_classes_look_alike_by_the_keys_that_they_write(one: Any, other: Any, stored: Any) -> None:
    for kind in (one | other, other | one):
        with pytest.raises(TypeError, match="JSON cannot tell"):
            Schema(kind, format="json")
        read = Schema(kind).decoder(Schema(kind).codec("json").schema)
        with pytest.raises(ValueError, match="which its JSON does not tell apart"):
            read(head_of(1) + json.dumps(stored).encode())


def test_json_tells_classes_apart_that_write_other_keys(place: str) -> None:
    login = model("Login", id=int, kind=(Literal["login"], "login"), password=EXCLUDED)
    user = model("User", id=int, kind=(Literal["user"], "user"))
    cached = model("Cached", id=int, name=str, a=EXCLUDED, b=EXCLUDED, c=EXCLUDED)
    counted = model("Counted", id=int, count=(int, 0))
    for one, other in [
        (login(id=1), user(id=1)),
        (cached(id=1, name="a"), counted(id=1)),
        (Login(id=1), counted(id=1)),
        (Noted(id=1), counted(id=1)),
        (Doubled(id=1), counted(id=1)),
        (Sparse(id=1, note="a"), User(id=1)),
    ]:
        for kind in (type(one) | type(other), type(other) | type(one)):
            whole, put = placed(place, kind)
            assert [through(whole, put(value), whole, "json") for value in (one, other)] == [put(one), put(other)]


def test_a_tag_counts_before_the_keys_for_a_reader_that_lacks_the_class() -> None:
    login = model("Login", id=int, kind=(Literal["login"], "login"), password=EXCLUDED)
    user = model("User", id=int, kind=(Literal["user"], "user"))
    with pytest.raises(ValueError, match="written as Login, but the consumer has User"):
        through(login | user, login(id=1), User, "json")


Ordered, Named = model("Ordered", "allow", order=int), model("Named", "allow", user=str)
Both = model("Both", "allow", order=int, user=str)


def test_json_tells_classes_with_extra_fields_apart(place: str) -> None:
    for kind in (Ordered | Named | Both | User, User | Both | Named | Ordered):
        whole, put = placed(place, kind)
        for value in (Ordered(order=1), Named(user="a", more=[1]), Both(order=1, user="a", id=2), User(id=1)):
            assert through(whole, put(value), whole, "json") == put(value)
    with pytest.raises(TypeError, match="JSON cannot tell Ordered from Other"):
        Schema(placed(place, Ordered | model("Other", "allow", order=int))[0], format="json")


def test_json_refuses_an_object_that_has_the_keys_of_another_class(place: str) -> None:
    outer, other = model("Outer", part=Ordered), model("Other", part=Named)
    for kind, value, name in [
        (Ordered | Named, Named(user="a", order=1), "Ordered"),
        (Ordered | Both, Ordered(order=1, user="a"), "Both"),
        (outer | other, other(part=Named(user="a", order=1)), "Outer"),
        (Sparse | User, Sparse(id=1), "User"),
        (Doubled | model("Wide", id=int, twice=(int, 0), more=(int, 0)), Doubled(id=1), "Wide"),
    ]:
        whole, put = placed(place, kind)
        with pytest.raises(EncodingError, match=f"could be read as {name}"):
            Schema(whole, format="json").codec("json").encode(put(value))
