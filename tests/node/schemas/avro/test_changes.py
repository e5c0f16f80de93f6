"""Changes of Avro schemas, and which of them break readers. The rules are those of the specification 1.12."""

import json

import pytest

from penstock.node.schemas.avro import AvroFormat

pytestmark = pytest.mark.long


def record(*fields, name="Order", **attributes):
    """A record. Fields are names of ints, or (name, type), or (name, type, default)."""
    values = []
    for field in fields:
        name_, type_, *default = (field, "int") if isinstance(field, str) else field
        values.append({"name": name_, "type": type_} | ({"default": default[0]} if default else {}))
    return {"type": "record", "name": name, "fields": values, **attributes}


def enum(*symbols, **attributes):
    return {"type": "enum", "name": "Size", "symbols": symbols, **attributes}


def fixed(size, name="Hash", **attributes):
    return {"type": "fixed", "name": name, "size": size, **attributes}


def decimal(precision, scale, **attributes):
    return {"type": "bytes", "logicalType": "decimal", "precision": precision, "scale": scale, **attributes}


def renamed(name, *aliases, **attributes):
    return {
        "type": "record",
        "name": "Order",
        "fields": [{"name": name, "type": "int", "aliases": aliases}],
        **attributes,
    }


def array(items):
    return {"type": "array", "items": items}


def tree(*fields):
    return record(("next", ["null", "Order"]), *fields)


# name: old schema, new schema, BACKWARD (the new one reads old data), FORWARD (the old one reads new data).
# What is refused has the path and the rule that the refusal names.
LOGICAL = ("", "logical_type_mismatch")
OK = None
CHANGES = {
    "nothing changes": (record("id"), record("id"), OK, OK),
    "a field with a default is added": (record("id"), record("id", ("tax", "int", 0)), OK, OK),
    "a field without a default is added": (record("id"), record("id", "tax"), ("tax", "field_without_default"), OK),
    "a field with a default is removed": (record("id", ("tax", "int", 0)), record("id"), OK, OK),
    "a field without a default is removed": (record("id", "tax"), record("id"), OK, ("tax", "field_without_default")),
    "fields change places": (record("id", "tax"), record("tax", "id"), OK, OK),
    "a default changes": (record(("tax", "int", 0)), record(("tax", "int", 19)), OK, OK),
    "a field is renamed": (
        record("cost"),
        record("price"),
        ("price", "field_without_default"),
        ("cost", "field_without_default"),
    ),
    "a field is renamed with an alias": (
        record("cost"),
        renamed("price", "cost"),
        OK,
        ("cost", "field_without_default"),
    ),
    "two old fields are one new one by an alias": (
        record("cost", "price"),
        renamed("price", "cost"),
        ("price", "ambiguous_alias"),
        ("cost", "field_without_default"),
    ),
    "int becomes long": ("int", "long", OK, ("", "type_mismatch")),
    "int becomes float": ("int", "float", OK, ("", "type_mismatch")),
    "long becomes double": ("long", "double", OK, ("", "type_mismatch")),
    "float becomes double": ("float", "double", OK, ("", "type_mismatch")),
    "string becomes bytes": ("string", "bytes", OK, OK),
    "int becomes string": (record("id"), record(("id", "string")), ("id", "type_mismatch"), ("id", "type_mismatch")),
    "int becomes boolean": ("int", "boolean", ("", "type_mismatch"), ("", "type_mismatch")),
    "a symbol is added": (enum("S"), enum("S", "XL"), OK, ("", "missing_enum_symbol")),
    "a symbol is added to an enum with a default": (enum("S", default="S"), enum("S", "XL", default="S"), OK, OK),
    "a symbol is removed, the new enum has a default": (
        enum("S", "XL"),
        enum("S", default="S"),
        OK,
        OK,
    ),
    "symbols change places": (enum("S", "XL"), enum("XL", "S"), OK, OK),
    "an enum becomes a string": (enum("S"), "string", ("", "type_mismatch"), ("", "type_mismatch")),
    "a fixed type grows": (fixed(16), fixed(32), ("", "fixed_size_mismatch"), ("", "fixed_size_mismatch")),
    "a fixed type is renamed": (fixed(16), fixed(16, name="Sum"), ("", "name_mismatch"), ("", "name_mismatch")),
    "a fixed type is renamed with an alias": (
        fixed(16),
        fixed(16, name="Sum", aliases=["Hash"]),
        OK,
        ("", "name_mismatch"),
    ),
    "a record is renamed": (record("id"), record("id", name="Sale"), ("", "name_mismatch"), ("", "name_mismatch")),
    "a record is renamed with an alias": (
        record("id", namespace="shop"),
        record("id", name="Sale", namespace="shop", aliases=["Order"]),
        OK,
        ("", "name_mismatch"),
    ),
    "an alias of another namespace": (
        record("id", namespace="shop"),
        record("id", name="Sale", namespace="store", aliases=["Order"]),
        ("", "name_mismatch"),
        ("", "name_mismatch"),
    ),
    "a record moves to another namespace": (record("id", namespace="shop"), record("id", namespace="store"), OK, OK),
    "a field becomes optional": (
        record("id"),
        record(("id", ["null", "int"])),
        OK,
        ("id", "missing_union_branch"),
    ),
    "a type is added to a union": (["int", "string"], ["int", "string", "null"], OK, ("", "missing_union_branch")),
    "the types of a union change places": (["int", "string"], ["string", "int"], OK, OK),
    "a type in a union is promoted": (["null", "int"], ["null", "long"], OK, ("", "missing_union_branch")),
    "a union becomes the only type that it had": (["int"], "int", OK, OK),
    "items are promoted": (
        record(("lines", array("int"))),
        record(("lines", array("long"))),
        OK,
        ("lines[]", "type_mismatch"),
    ),
    "a field is added to the records of a map": (
        record(("lines", {"type": "map", "values": record("id", name="Line")})),
        record(("lines", {"type": "map", "values": record("id", "tax", name="Line")})),
        ("lines{}.tax", "field_without_default"),
        OK,
    ),
    "an array becomes a map": (
        array("int"),
        {"type": "map", "values": "int"},
        ("", "type_mismatch"),
        ("", "type_mismatch"),
    ),
    "a field is added to a recursive type": (tree(), tree("id"), ("id", "field_without_default"), OK),
    "a decimal gets more digits": (decimal(4, 2), decimal(6, 2), OK, ("", "decimal_mismatch")),
    "a decimal gets another scale": (
        decimal(6, 2),
        decimal(6, 3),
        ("", "decimal_mismatch"),
        ("", "decimal_mismatch"),
    ),
    "a decimal becomes plain bytes": (decimal(4, 2), "bytes", LOGICAL, LOGICAL),
    "a decimal that is none changes": (decimal(2, 4), decimal(2, 5), OK, OK),
    "a logical type is added": ("long", {"type": "long", "logicalType": "timestamp-millis"}, LOGICAL, LOGICAL),
    "doc and order change": (record("id", doc="An order"), record("id", doc="A sale"), OK, OK),
}


@pytest.mark.parametrize("name", CHANGES)
def test_a_change_is_compatible_or_names_path_and_rule(name):
    old, new, backward, forward = CHANGES[name]
    avro = AvroFormat()
    old, new = (avro.parse(json.dumps(schema), ()) for schema in (old, new))
    assert [(problem.path, problem.rule) for problem in avro.problems(new, old)] == ([backward] if backward else [])
    assert [(problem.path, problem.rule) for problem in avro.problems(old, new)] == ([forward] if forward else [])


def logical(name, kind="long"):
    return {"type": kind, "logicalType": name}


DATE, MILLIS = logical("date", "int"), logical("timestamp-millis")


@pytest.mark.parametrize(
    ("old", "new", "is_refused"),
    [
        (DATE, MILLIS, True),
        ("long", MILLIS, True),
        (MILLIS, "long", True),
        (MILLIS, logical("timestamp-micros"), True),
        (MILLIS, logical("local-timestamp-millis"), True),
        ("string", logical("uuid", "string"), True),
        ("bytes", decimal(9, 2), True),
        (["null", DATE], ["null", MILLIS], True),
        ("long", [MILLIS, "double"], True),
        (MILLIS, ["null", MILLIS], False),
        (["long", DATE], ["long", DATE], False),
        ("int", logical("a-vendors-own"), False),
        ("int", logical("date", "long"), False),
    ],
)
def test_a_value_keeps_its_logical_type(old, new, is_refused):
    reader, writer = (AvroFormat().parse(json.dumps(record(("at", one))), ()) for one in (new, old))
    found = [(one.path, one.rule) for one in AvroFormat().problems(reader, writer)]
    assert found == [("at", "logical_type_mismatch")] * is_refused
